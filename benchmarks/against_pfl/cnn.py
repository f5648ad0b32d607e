"""A small convolutional network and the data of 1,000 clients, for all simulators alike."""

from functools import cache
from typing import Any

import torch
from torch import nn
from torch.nn.functional import cross_entropy

import umbel.torch

CLIENTS, EXAMPLES, BATCH, RATE = 1000, 50, 10, 0.05


def network() -> nn.Module:
    return nn.Sequential(
        nn.Conv2d(1, 8, 3), nn.ReLU(), nn.MaxPool2d(2), nn.Conv2d(8, 16, 3), nn.ReLU(), nn.MaxPool2d(2),
        nn.Flatten(), nn.Linear(400, 10),
    )  # fmt: skip


@cache
def part(client: int) -> tuple[torch.Tensor, torch.Tensor]:
    """Returns images of 28 × 28 points, and their labels: noise in which the label's place is brighter."""
    generator = torch.Generator().manual_seed(client)
    labels = torch.randint(10, (EXAMPLES,), generator=generator)
    images = torch.randn(EXAMPLES, 1, 28, 28, generator=generator)
    images[torch.arange(EXAMPLES), 0, 2 * labels, 2 * labels] += 5
    return images, labels


def number(dataset: str) -> int:
    return int(dataset.partition("-")[2])


def train(module: nn.Module, batches: Any) -> None:
    optimizer = torch.optim.SGD(module.parameters(), lr=RATE)
    for images, labels in batches:
        optimizer.zero_grad()
        cross_entropy(module(images), labels).backward()
        optimizer.step()


def evaluate(module: nn.Module, batches: Any) -> dict[str, float]:
    return {}


def batches(ctx: Any) -> Any:
    images, labels = part(number(ctx.dataset.name))
    found = list(zip(images.split(BATCH), labels.split(BATCH), strict=True))
    return found, found


def both(dataset: str) -> Any:
    return part(number(dataset)), part(number(dataset))


plain = umbel.torch.federate(network, train, evaluate, batches)
many = umbel.torch.federate_many(network, both)
