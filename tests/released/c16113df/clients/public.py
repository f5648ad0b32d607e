"""A client that uses every public name of `umbel`, with each of its arguments, as they were documented.

Each round does its work in another way, so that a job of four rounds tries them all. The model is a line with a private
offset: ``shared`` travels, ``head.offset`` stays.
"""

import numpy as np

import umbel

STEPS = 6


def data(dataset: umbel.Dataset):
    assert dataset.path is None or dataset.path.is_dir()
    generator = np.random.default_rng(int(dataset.name.rpartition("-")[2]))
    x = generator.normal(size=(60, 3))
    return x, x @ [1.0, -2.0, 0.5] + 0.25


class Everything(umbel.Client):
    def initial(self, ctx: umbel.Context):
        assert (ctx.silo == "") == (ctx.dataset == umbel.Dataset(""))
        return {
            "shared": ctx.generator.normal(size=3).astype(np.float32),
            "head.offset": np.zeros(1),
            "seen": umbel.buffer(np.zeros((), np.int64)),
            "mean": umbel.Buffer(np.zeros(3, np.float32)),
        }

    def num_examples(self, ctx):
        return len(data(ctx.dataset)[1])

    def fit(self, parameters, ctx):
        x, y = data(ctx.dataset)
        assert ctx.state_dir.is_dir()
        assert (ctx.rank, ctx.world_size, ctx.local_rank, ctx.rendezvous) == (0, 1, 0, "")
        assert (ctx.strategy, dict(ctx.strategy_parameters)["mu"]) == ("FedProx", 0.5)
        near = umbel.Proximal(parameters, ctx)
        assert near.mu == 0.5

        def gradient(batch):
            wrong = x[batch] @ parameters["shared"] + parameters["head.offset"] - y[batch]
            return x[batch].T @ wrong / len(batch) + near.gradient("shared", parameters["shared"])

        batches = np.array_split(ctx.generator.permutation(len(y)), STEPS)
        if ctx.round == 4:
            gradients = {"shared": gradient(batches[0]), "head.offset": parameters["head.offset"]}
            return umbel.Update.from_gradients(gradients, metrics={"loss": 0.5})
        for batch in self.steps(ctx, batches):
            parameters["shared"] -= (ctx.config["learningRate"] * gradient(batch)).astype(np.float32)
        parameters["head.offset"] = parameters["head.offset"] + 0.125
        parameters["seen"] = parameters["seen"] + len(y)
        parameters["mean"] = x.mean(axis=0)
        return umbel.Update(parameters, metrics={"loss": near.loss(parameters)})

    def steps(self, ctx, batches):
        if ctx.round == 1:
            yield from ctx.steps(batches, epochs=2)
        elif ctx.round == 2:
            for epoch in ctx.epochs(batches, epochs=2):
                assert len(epoch) == STEPS
                yield from epoch
        else:
            for done, batch in enumerate(batches, 1):
                if ctx.should_stop:
                    break
                yield batch
                ctx.progress(done, planned=len(batches))

    def evaluate(self, parameters, ctx):
        if ctx.silo == "silo-3" and ctx.round == 2:
            raise umbel.Unsupported("this silo leaves one evaluation out")
        x, y = data(ctx.dataset)
        wrong = x @ parameters["shared"] + parameters["head.offset"] - y
        return umbel.Evaluation(num_examples=len(y), metrics={"loss": np.mean(wrong**2), "offset": 0.25})

    def finished(self, parameters, ctx):
        (ctx.state_dir / "finished").write_text(f"{ctx.round} {ctx.seed} {float(parameters['head.offset'][0])}")


app = Everything()
