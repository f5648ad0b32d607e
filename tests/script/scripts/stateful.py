"""A client that depends on ctx.state. If its data says so, a limit for files stands in for a full disk, once."""

import resource

import numpy as np

import umbel

LIMITS = resource.getrlimit(resource.RLIMIT_FSIZE)


class Stateful(umbel.Client):
    def initial(self, ctx):
        return {"w": np.zeros(3_000_000, np.float32)}

    def num_examples(self, ctx):
        return 10

    def fit(self, parameters, ctx):
        resource.setrlimit(resource.RLIMIT_FSIZE, LIMITS)
        if ctx.round == 2 and (ctx.dataset.path / "full").exists():
            (ctx.dataset.path / "full").unlink()
            resource.setrlimit(resource.RLIMIT_FSIZE, (1_000_000, LIMITS[1]))
        ctx.state["calls"] = ctx.state.get("calls", np.zeros(1, int)) + 1
        parameters["w"] += np.random.default_rng(ctx.state["calls"]).random(3_000_000, np.float32)
        return umbel.Update(parameters)


app = Stateful()
