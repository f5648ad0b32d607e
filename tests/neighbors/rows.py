"""A job with DP-SGD for `neighbors.observing`. Like that module, it also runs as a program with release 0.6.0."""

import json
import sys
import threading
from collections.abc import Iterable
from functools import partial
from pathlib import Path
from unittest.mock import patch

import numpy as np
import torch
from neighbors.observing import HUGE, list_differences, observe
from torch.utils.data import DataLoader, TensorDataset

import umbel

try:
    from umbel.privacy import torch_noise

    FIXED_GRADIENT_NOISE = patch.object(torch_noise, "secret_normal", lambda shape, *_: torch.full(shape, HUGE))
except ImportError:  # release 0.6.0
    FIXED_GRADIENT_NOISE = patch("umbel.privacy.randomness.normal", lambda count: np.full(count, HUGE))

# A row is a feature, a label, and a score or None. Only the unit that differs can have the label 1, or a score.
ORDINARY = (0.5, 1, 0.3)
OTHERS = [(0.1 * index, 0, None) for index in range(6)]


def loss(model, batch):
    return torch.nn.functional.cross_entropy(model(batch[0]), batch[1])


def optimizer(model):
    return torch.optim.SGD(model.parameters(), lr=1 / HUGE)


def train(model, batches) -> None:
    sgd = optimizer(model)
    for batch in batches:
        sgd.zero_grad()
        loss(model, batch).backward()
        sgd.step()


def evaluate(model, batches):
    features, labels, scores, has_score = (torch.cat(column) for column in zip(*batches, strict=True))
    predicted = model(features).softmax(1)[:, 1]
    metrics = {"accuracy": ((predicted > 0.5) == labels).float().mean(), "auc": umbel.metrics.auc(labels, predicted)}
    if labels.any():
        metrics["recall"] = umbel.metrics.recall(labels, predicted > 0.5)
    if has_score.any():
        metrics["score"] = scores[has_score].mean()
    return metrics


def make_client(kind: str, unit_rows: list[tuple]) -> umbel.Client:
    unit_rows = unit_rows if kind == "Person" else unit_rows[:1]
    features, labels, scores = zip(*unit_rows, *OTHERS, strict=True)
    columns = ([[x] for x in features], labels, [x or 0.0 for x in scores], [x is not None for x in scores])
    loader = DataLoader(TensorDataset(*map(torch.tensor, columns)), 4)
    persons = [0] * len(unit_rows) + list(range(1, len(OTHERS) + 1))
    network, data = (lambda: torch.nn.Linear(1, 2)), (lambda: (loader, loader))
    if kind == "own loop":
        return umbel.torch.federate(network, train, evaluate, data)
    named = {"persons": lambda _: persons} if kind == "Person" else {}
    return umbel.torch.federate_loss(network, optimizer, loss, evaluate, data, **named)


def take_turns(apps: Iterable[umbel.Client]) -> None:
    """DP-SGD watches every optimizer of its process, which these clients share."""
    lock = threading.Lock()

    def call_in_turn(method, *arguments):
        with lock:
            return method(*arguments)

    for app in apps:
        for name in ("check_dp_sgd", "fit", "evaluate"):
            setattr(app, name, partial(call_in_turn, getattr(app, name)))


def observe_silo(folder: Path, kind: str, unit_rows: list[tuple]) -> dict:
    """``kind``: Example, Person, own loop, or masked. The last has two more silos, whose data stay the same."""
    apps = {"s0": make_client(kind, unit_rows)}
    if kind == "masked":
        apps |= {silo: make_client(kind, OTHERS) for silo in ("s1", "s2")}
        take_turns(apps.values())
    model = {"bias": np.zeros(2, np.float32), "weight": np.float32([[1], [-1]])}
    with FIXED_GRADIENT_NOISE:
        return observe(folder, "Person" if kind == "Person" else "Example", apps, model, masked=kind == "masked")


if __name__ == "__main__":
    runs = [observe_silo(Path(sys.argv[1], str(at)), "Example", rows) for at, rows in enumerate(json.load(sys.stdin))]
    print(*list_differences(*runs), sep="\n")
