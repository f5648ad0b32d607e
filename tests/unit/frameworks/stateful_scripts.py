"""Scripts that keep state of their own between rounds."""

import torch

import umbel


def make():
    model = torch.nn.ParameterDict({"w": torch.zeros(1)})
    model.steps, model.center = 0, torch.zeros(1)
    return model


def count(model, batches):
    model.steps += 1
    model["w"].data.fill_(model.steps)


def federated(train=count, evaluate=lambda model, _: {"steps": model.steps}, data=(0,), **declared):
    return umbel.torch.federate(make, train, evaluate, lambda: (data, data), num_examples=len, **declared)
