"""One example moves a metric's counts by at most one, however `evaluate` computes it."""

import math

import numpy as np
import pytest
import torch
from sklearn.metrics import precision_score, recall_score, roc_auc_score
from torch.utils.data import DataLoader, SubsetRandomSampler, TensorDataset

import umbel
from umbel.privacy import counts

from .scoring_clients import loader, scoring
from .scripts import DATA, Silo, network, script

pytestmark = [pytest.mark.frameworks, pytest.mark.filterwarnings("default")]

X, Y = (part[:33] for part in DATA.tensors)


def right(model, x, y):
    return (model(x).squeeze().argmax(1) == y).float()  # `squeeze` would break a batch of one row


def by_batches(model, batches):
    return {"accuracy": sum(right(model, x, y).mean() for x, y in batches) / len(batches)}


def by_dataset(model, batches):
    return {"val_accuracy": sum(right(model, x, y).sum() for x, y in batches) / len(batches.dataset)}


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
    return app.evaluate(
        silo.model, silo.context(metrics=dict.fromkeys(counts.SIZES, (0, 1))) if private else umbel.Context()
    )


@pytest.mark.parametrize("form", FORMS)
def test_the_accuracy_is_the_share_of_right_examples_and_one_row_moves_it_by_one(form):
    evaluate, held_out = FORMS[form]
    found = []
    for label in range(3):
        y = torch.cat([Y[:-1], torch.tensor([label])])
        evaluation = measured(evaluate, held_out(X, y))
        plain = measured(by_batches, [(X, y)], private=False)
        assert evaluation.num_examples == 33
        assert evaluation.metrics["accuracy"] == pytest.approx(plain.metrics["accuracy"])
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
        (by_batches, [(X, Y[:5])], "does not have one row per example"),
    ],
)
def test_an_accuracy_that_would_be_wrong_is_refused(evaluate, held_out, reason):
    with pytest.raises(umbel.Unsupported, match=reason):
        measured(evaluate, held_out)


def test_a_meter_that_is_never_reset_is_refused():
    """It counts on from call to call, so one example would be in the result of all later ones."""
    seen = [1.0, 0.0] * 100  # what an earlier evaluation has left

    def evaluate(model, batches):
        seen.extend(it for x, y in batches for it in right(model, x, y).tolist())
        return {"accuracy": np.mean(seen)}

    with pytest.raises(umbel.Unsupported, match="does not come from these examples"):
        measured(evaluate, loader(X, Y))


def test_precision_recall_and_auc_are_those_of_scikit_learn():
    drawn = torch.Generator().manual_seed(0)
    scores = (2 * torch.randn(300, generator=drawn) - 1).sigmoid()
    labels = torch.bernoulli(scores, generator=drawn).long()
    found = measured(scoring, loader(scores, labels)).metrics
    assert found["precision"] == pytest.approx(precision_score(labels, scores > 0.5))
    assert found["recall"] == pytest.approx(recall_score(labels, scores > 0.5, pos_label=0))
    assert found["auc"] == pytest.approx(roc_auc_score(labels, np.digitize(scores, counts.EDGES)))
    assert found["auc"] == pytest.approx(roc_auc_score(labels, scores), abs=0.005)


def test_an_example_with_many_labels_has_a_weight_of_one():
    def flat(model, batches):
        return scoring(model, [(scores.ravel(), labels.ravel()) for scores, labels in batches])

    scores, labels = X.sigmoid(), (X.roll(1, 1) > 0).long()
    whole, without = (measured(flat, loader(scores[:rows], labels[:rows])).metrics for rows in (33, 32))
    for name in ("precision", "recall", "auc"):
        assert 0 < np.abs(33 * whole[name].shares - 32 * without[name].shares).sum() <= 1 + 1e-9


def test_scores_that_are_no_probabilities_are_refused():
    with pytest.raises(umbel.Unsupported, match="sigmoid"):
        measured(scoring, loader(3 * X[:, 0], Y % 2))
