"""A model, an optimizer and the loss of one example. Umbel trains them by DP-SGD, which needs Opacus."""

import torch
from sklearn.datasets import load_digits
from torch import nn
from torch.nn.functional import cross_entropy
from torch.utils.data import DataLoader, TensorDataset

import umbel

torch.set_num_threads(1)  # a process per silo shares the cores: more threads would wait for one another


def network():
    """Every weight gets noise, so with few examples a small model is best."""
    model = nn.Linear(64, 10, bias=False)
    nn.init.zeros_(model.weight)
    return model


def examples(ctx):
    """Returns the training data and the held-out data of ``digits-<k>-of-<n>``."""
    _, k, _, n = ctx.dataset.name.split("-")
    images, labels = load_digits(return_X_y=True)
    rows = umbel.partition.iid(labels, parts=int(n))[int(k) - 1]
    x, y = torch.tensor(images[rows] / 16, dtype=torch.float32), torch.tensor(labels[rows])
    x -= x.mean(1, keepdim=True)  # each image by itself: a mean over the data set would not be protected
    held = torch.arange(len(y)) % 5 == 0
    train = DataLoader(TensorDataset(x[~held], y[~held]), ctx.config["batchSize"], shuffle=True)
    return train, [(x[held], y[held])]


def optimizer(model, ctx):
    return torch.optim.SGD(model.parameters(), lr=ctx.config["learningRate"])


def loss(model, batch):
    """The batch has one example."""
    x, y = batch
    return cross_entropy(model(x), y)


def evaluate(model, batches):
    ((x, y),) = batches
    return {"accuracy": (model(x).argmax(1) == y).float().mean()}


app = umbel.torch.federate_loss(network, optimizer, loss, evaluate, examples)
