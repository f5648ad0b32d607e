"""The client for `problem`. It computes in float64, whatever the model's type is.

Under ``unit: Example`` it only claims to train by DP-SGD, as a mock of the torch adapter. `tests/unit/privacy` compares
that adapter with Opacus.
"""

import numpy as np
from reference import problem, reading

import umbel
from umbel.sdk.context import call_of


def bias(parameters, ctx):
    return parameters.get("head", 0.0) + reading.shift(ctx.data, ctx.dataset.path)


class Quadratic(umbel.Client):
    steps_done = 0
    faulty = False  # the next training returns values beyond the job's limit

    def initial(self, ctx):
        mixed = ctx.config.get("mixed", False)
        dtypes = problem.dtypes(ctx.config["dtype"], mixed)
        start = problem.start() + reading.prepared(ctx.data)
        model = {name: it.astype(dtypes[name]) for name, it in problem.tensors(start, mixed).items()}
        if ctx.config["buffers"]:
            model |= {"variance": umbel.buffer(problem.VARIANCE.astype("f4")), "count": umbel.buffer(np.int32(0))}
        return model | ({"head": np.zeros(())} if ctx.config["private"] else {})

    def num_examples(self, ctx):
        return (problem.EXAMPLES if ctx.role == "Train" else problem.HELD_OUT)[ctx.silo]

    def training_loss(self, parameters, ctx):
        return problem.loss(ctx.silo, problem.vector(parameters), bias(parameters, ctx))

    def check_dp_sgd(self, ctx):
        return "no DP-SGD"

    def fit(self, parameters, ctx):
        if call_of(ctx).dp_sgd is not None:
            call_of(ctx).dp_sgd.noise_multiplier = 1.0
        weights, head, mixed = problem.vector(parameters), bias(parameters, ctx), "z" in parameters
        metrics = {"loss": problem.loss(ctx.silo, weights, head)}
        if ctx.config["gradients"]:
            ctx.progress(1, 1)
            weights = problem.gradient(ctx.silo, weights, head)
        else:
            terms = umbel.Proximal(parameters, ctx)
            parameters.update(views := problem.tensors(weights, mixed))
            for _ in ctx.steps(range(problem.STEPS[ctx.silo])):
                pull = problem.vector({name: terms.gradient(name, it) + 0 * it for name, it in views.items()})
                weights -= problem.RATE * (problem.gradient(ctx.silo, weights, head) + pull)
                self.steps_done += 1
        result = problem.tensors(weights + 5000 * self.faulty, mixed)
        if "variance" in parameters:
            result["variance"] = problem.next_variance(ctx.silo, parameters["variance"].astype(float))
            result["count"] = parameters["count"] + problem.STEPS[ctx.silo]
        if "head" in parameters:
            result["head"] = problem.next_head(ctx.silo, parameters["head"], ctx.state.get("trainings", 0))
            ctx.state["trainings"] = ctx.state.get("trainings", 0) + 1
        return umbel.Update(result, metrics, gradients=ctx.config["gradients"])

    def evaluate(self, parameters, ctx):
        weights, head = problem.vector(parameters), bias(parameters, ctx)
        variance = parameters.get("variance", problem.VARIANCE).astype(float)
        loss = problem.held_out_loss(ctx.silo, weights, head, variance, ctx.round)
        metrics = {"accuracy": problem.accuracy(loss)} if ctx.config["metric"] == "accuracy" else {"loss": loss}
        return umbel.Evaluation(problem.HELD_OUT[ctx.silo], metrics)


app = Quadratic()
