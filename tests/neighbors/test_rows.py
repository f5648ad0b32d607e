"""Under DP-SGD, nothing that a silo sends or the server publishes tells neighboring datasets apart."""

from __future__ import annotations

import math
from pathlib import Path
from unittest.mock import patch

import numpy as np
import pytest
import torch
from hypothesis import example, given, settings
from hypothesis import strategies as st
from neighbors.observing import HUGE, list_differences, observe
from torch.utils.data import DataLoader, TensorDataset

import umbel
from umbel.privacy import torch_noise

pytestmark = pytest.mark.frameworks

# A row is a feature, a label, and a score or None. Only the unit that differs can have the label 1, or a score.
ORDINARY = (0.5, 1, 0.3)
OTHERS = [(0.1 * index, 0, None) for index in range(6)]
VALUES = st.sampled_from([0.0, math.nan, math.inf, -1e30, 1e-40])
ROWS = st.tuples(VALUES, st.integers(0, 1), st.none() | VALUES)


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


def observe_silo(folder: Path, kind: str, unit_rows: list[tuple]) -> dict:
    unit_rows = unit_rows if kind == "Person" else unit_rows[:1]
    features, labels, scores = zip(*unit_rows, *OTHERS, strict=True)
    columns = ([[x] for x in features], labels, [x or 0.0 for x in scores], [x is not None for x in scores])
    loader = DataLoader(TensorDataset(*map(torch.tensor, columns)), 4)
    persons = [0] * len(unit_rows) + list(range(1, len(OTHERS) + 1))
    network, data = (lambda: torch.nn.Linear(1, 2)), (lambda: (loader, loader))
    if kind == "own loop":
        app = umbel.torch.federate(network, train, evaluate, data)
    else:
        named = {"persons": lambda _: persons} if kind == "Person" else {}
        app = umbel.torch.federate_loss(network, optimizer, loss, evaluate, data, **named)
    model = {"bias": np.zeros(2, np.float32), "weight": np.float32([[1], [-1]])}
    with patch.object(torch_noise, "secret_normal", lambda shape, *_: torch.full(shape, HUGE)):
        return observe(folder, "Person" if kind == "Person" else "Example", {"s0": app}, model)


@pytest.fixture(scope="module", params=["Example", "Person", "own loop"])
def ordinary(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> tuple[str, dict]:
    seen = observe_silo(tmp_path_factory.mktemp("ordinary"), request.param, [ORDINARY])
    assert any("recall#0" in message for message in seen["messages"])
    return request.param, seen


@settings(max_examples=max(1, settings.default.max_examples // 8))
@given(rows=st.lists(ROWS, min_size=1, max_size=9))
@example(rows=[(0.0, 0, None)])
@example(rows=[(math.nan, 1, math.nan)])
@example(rows=[(1e30, 1, 1e30)] * 9)
def test_one_unit_changes_nothing_that_leaves_the_silo(ordinary, tmp_path_factory, rows) -> None:
    kind, seen = ordinary
    assert not list_differences(seen, observe_silo(tmp_path_factory.mktemp("neighbor"), kind, rows))
