"""Clients that declare their loss and their metrics for DP-SGD."""

import torch
from torch import nn
from torch.nn.functional import cross_entropy
from torch.utils.data import DataLoader, TensorDataset

import umbel

from .scripts import DATA, Silo, network, sgd

CLIP = 0.5


def classifying(model, batch):
    return cross_entropy(model(batch[0]), batch[1])


def declared(model=network, loss=classifying, loader=None, optimizer=sgd, persons=None, steps=None, **settings):
    both = DataLoader(DATA, 16) if loader is None else loader
    app = umbel.torch.federate_loss(
        model, optimizer, loss, accuracy, lambda: (both, both), persons=persons, steps=steps
    )
    return Silo(app=app, **settings)


def accuracy(model, batches):
    return {"accuracy": torch.cat([model(x).argmax(1) == y for x, y, *_ in batches]).float().mean()}


def counting(rows, batch_size, persons=None, **loading):
    """Each step adds the sum of the batch's clipped rows to the weights, and the noise."""

    def model():
        made = nn.Linear(rows.shape[1], 1, bias=False)
        nn.init.zeros_(made.weight)
        return made

    loader = DataLoader(TensorDataset(rows), batch_size, **loading)
    return declared(
        model, lambda it, batch: -it(batch[0]), loader, lambda it: torch.optim.SGD(it.parameters(), batch_size), persons
    )
