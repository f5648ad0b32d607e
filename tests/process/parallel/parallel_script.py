"""A small training script for several ranks, with uneven shards, and with tied and frozen weights."""

import os

import torch
from torch import nn
from torch.utils.data import DataLoader, DistributedSampler, TensorDataset

import umbel


class Network(nn.Module):
    def __init__(self):
        super().__init__()
        self.frozen = nn.Linear(3, 3).requires_grad_(False)
        self.blocks = nn.ModuleList(nn.Linear(3, 3) for _ in range(2))
        self.first, self.last, self.head = nn.Linear(3, 3), nn.Linear(3, 3), nn.Linear(3, 1)
        self.last.weight = self.first.weight
        self.register_buffer("shift", torch.randn(3), persistent=False)

    def forward(self, x):
        for layer in (self.frozen, self.first, *self.blocks, self.last):
            x = x + layer(x + self.shift).tanh()
        return self.head(x)[:, 0]


def examples(ctx):
    """A step has the same 8 examples for any number of ranks."""
    x = torch.randn(8 * (2 + len(ctx.silo)), 3, generator=torch.Generator().manual_seed(len(ctx.silo)))
    data = TensorDataset(x, x.prod(1))
    sampler = DistributedSampler(data, ctx.world_size, ctx.rank)
    return DataLoader(data, 8 // ctx.world_size, sampler=sampler), [data[:7]]


def train(model, batches):
    optimizer, losses = torch.optim.SGD(model.parameters(), lr=0.02), []
    for x, y in batches:
        optimizer.zero_grad()
        (loss := nn.functional.mse_loss(model(x), y)).backward()
        optimizer.step()
        losses.append(loss.item())
    return sum(losses) / len(losses)


def evaluate(model, batches):
    x, y = map(torch.cat, zip(*batches, strict=True))
    return {"loss": nn.functional.mse_loss(model(x), y), "rmse": umbel.metrics.rmse(y, model(x))}


def train_with_faults(model, batches, ctx):
    """Once, rank 0 raises while rank 1 waits for it. Once, rank 1 dies."""
    if ctx.rank:
        with open("/proc/self/maps") as maps:
            assert "umbel-model" not in maps.read(), "only rank 0 receives the model"
    mark = ctx.state_dir / f"failed-{ctx.rank}" if ctx.world_size > 1 else None
    if mark and ctx.silo == "a" and ctx.round == ctx.rank + 1 and not mark.exists():
        mark.touch()
        if ctx.rank:
            os._exit(1)
        raise ValueError("a bad batch")
    return train(model, batches)


app = umbel.torch.federate(Network, train_with_faults, evaluate, examples, parallel="fsdp")
