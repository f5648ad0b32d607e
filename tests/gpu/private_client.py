"""A regression by DP-SGD on the device in the job's config. Alone, it prints the weights of plain SGD."""

import sys

import torch
from torch.utils.data import DataLoader, TensorDataset

import umbel

INPUTS = torch.randn(2000, 4, generator=torch.Generator().manual_seed(0))
TARGETS = INPUTS @ torch.tensor([[1.0], [-1.0], [0.5], [0.0]])


def network(ctx):
    return torch.nn.Linear(4, 1, bias=False).to(ctx.config["device"])


def examples(ctx):
    return DataLoader(TensorDataset(INPUTS, TARGETS), 200, shuffle=True), [(INPUTS, TARGETS)]


def optimizer(model, ctx):
    return torch.optim.SGD(model.parameters(), lr=0.1)


def loss(model, batch):
    inputs, targets = (tensor.to(model.weight.device) for tensor in batch)
    return (model(inputs) - targets).square().mean()


def evaluate(model, batches):
    return {"loss": loss(model, batches[0])}


if __name__ == "__main__":
    model = torch.nn.Linear(4, 1, bias=False).to(sys.argv[1])
    sgd = optimizer(model, None)
    for _ in range(4):
        for batch in examples(None)[0]:
            sgd.zero_grad()
            loss(model, batch).backward()
            sgd.step()
    print(*model.weight.flatten().tolist())
else:
    app = umbel.torch.federate_loss(network, optimizer, loss, evaluate, examples)
