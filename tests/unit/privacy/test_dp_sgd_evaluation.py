"""One example moves the accuracy by at most one over their number, however `evaluate` computes it."""

from __future__ import annotations

import math

import pytest
import torch
from torch.utils.data import DataLoader, SubsetRandomSampler, TensorDataset

import umbel

from .scripts import DATA, Silo, network, script

pytestmark = [pytest.mark.frameworks, pytest.mark.filterwarnings("default")]

X, Y = (part[:33] for part in DATA.tensors)


def right(model, x, y):
    return (model(x).squeeze().argmax(1) == y).float()  # `squeeze` would break a batch of one row


def by_batches(model, batches):
    return {"accuracy": sum(right(model, x, y).mean() for x, y in batches) / len(batches)}


def by_dataset(model, batches):
    return {"val_accuracy": sum(right(model, x, y).sum() for x, y in batches) / len(batches.dataset)}


def loader(x, y):
    return DataLoader(TensorDataset(x, y), 16)


FORMS = {
    "a mean over batches": (by_batches, loader),
    "the dataset's length": (by_dataset, loader),
    "a sampler": (by_batches, lambda x, y: DataLoader(TensorDataset(x, y), 8, sampler=SubsetRandomSampler(range(33)))),
    "a list": (by_batches, lambda x, y: list(zip(x.split(16), y.split(16), strict=True))),
    "columns": (lambda model, both: {"accuracy": right(model, *both).mean()}, lambda x, y: (x, y)),
    "names": (lambda model, it: {"accuracy": right(model, **it[0]).mean()}, lambda x, y: [{"x": x, "y": y}]),
    "a dataset": (lambda model, it: {"accuracy": right(model, *it.tensors).mean()}, TensorDataset),
}


def measured(evaluate, held_out, private=True):
    silo = Silo()
    app = umbel.torch.federate(network, script(), evaluate, lambda: (DataLoader(DATA, 16), held_out))
    return app.evaluate(silo.model, silo.context() if private else umbel.Context())


@pytest.mark.parametrize("form", FORMS)
def test_the_accuracy_is_the_share_of_right_examples_and_one_row_moves_it_by_one(form):
    evaluate, held_out = FORMS[form]
    found = []
    for label in range(3):
        y = torch.cat([Y[:-1], torch.tensor([label])])
        evaluation = measured(evaluate, held_out(X, y))
        plain = measured(by_batches, [(X, y)], private=False)
        assert (evaluation.num_examples, evaluation.metrics["accuracy"]) == (
            33,
            pytest.approx(plain.metrics["accuracy"]),
        )
        found.append(evaluation.metrics["accuracy"])
    assert max(found) - min(found) == pytest.approx(1 / 33)


@pytest.mark.parametrize(("value", "counted"), [(1e9, 1), (-1e9, 0), (math.nan, 0), (None, 0), (0.5, 0.5)])
def test_the_result_for_one_example_is_limited(value, counted):
    def evaluate(model, batches):
        ((x, _),) = batches
        return {"accuracy": value if torch.equal(x[0], X[5]) else 0}

    assert measured(evaluate, loader(X, Y)).metrics["accuracy"] == pytest.approx(counted / 33)


@pytest.mark.parametrize(
    ("evaluate", "held_out", "reason"),
    [
        (lambda model, it: {"accuracy": sum(right(model, *b).sum() for b in it) / 33}, loader(X, Y), "is not divided"),
        (lambda model, it: by_batches(model, [(X, Y)]), loader(X, Y), "does not come from these examples"),
        (by_batches, [(X, Y[:5])], "no row for each example"),
    ],
)
def test_an_accuracy_that_would_be_wrong_is_refused(evaluate, held_out, reason):
    with pytest.raises(umbel.Unsupported, match=reason):
        measured(evaluate, held_out)
