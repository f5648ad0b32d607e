"""The torch script for `problem`: two epochs of SGD, with momentum if the job says so.

The loss of silo `problem.WITHOUT_Z` does not touch the tensor ``z``, so its gradient there is None.
"""

import torch
from reference import problem

import umbel


class Weights(torch.nn.Module):
    def __init__(self):
        super().__init__()
        dtypes = problem.dtypes("float64", mixed=True)
        for name, values in problem.tensors(problem.start(), mixed=True).items():
            self.register_parameter(name, torch.nn.Parameter(torch.tensor(values.astype(dtypes[name]))))


def train(model, batches, ctx):
    optimizer = torch.optim.SGD(model.parameters(), lr=problem.RATE, momentum=ctx.config["momentum"])
    curvature, center = (problem.tensors(torch.tensor(it), mixed=True) for it in problem.shape_of(ctx.silo))
    used = [(name, it) for name, it in model.named_parameters() if (ctx.silo, name) != (problem.WITHOUT_Z, "z")]
    for _ in batches:
        optimizer.zero_grad()
        sum((curvature[name] * (it - center[name]) ** 2).sum() / 2 for name, it in used).backward()
        optimizer.step()


def evaluate(model, batches, ctx):
    weights = problem.vector({name: it.detach().numpy() for name, it in model.named_parameters()})
    return {"loss": problem.loss(ctx.silo, weights, 0.0)}


def examples(ctx):
    batches = list(torch.zeros(problem.EXAMPLES[ctx.silo], 1).tensor_split(problem.STEPS[ctx.silo]))
    return batches, batches


app = umbel.torch.federate(Weights, train, evaluate, examples)
