"""Macro averages over labels, against scikit-learn on the pooled rows."""

import re
from functools import partial

import numpy as np
import pytest
from scipy.special import expit
from sklearn import metrics as central

from umbel import metrics
from umbel.report.metric_notes import list_caveats
from umbel.sdk.api import Unsuitable
from umbel.sdk.metric_rules import MetricRules

from .releasing import release, split

RANDOM = np.random.default_rng(0)
LABELS = RANDOM.random((900, 5)) < [0.5, 0.2, 0.1, 0.3, 0]
LABELS[:300, 3] = False  # the first silo lacks this label, and all lack the last one
LOGITS = RANDOM.normal(2 * LABELS - 1)
macro_auc = partial(metrics.auc, multilabel=True)
with_and_without_masks = pytest.mark.parametrize("masks", ["", "Everyone"])


@with_and_without_masks
@pytest.mark.parametrize(
    ("name", "outputs"),
    [
        *((name, scores) for name in ("auc", "average_precision") for scores in (LOGITS, expit(LOGITS))),
        *((name, LOGITS > 0) for name in ("precision", "recall", "f1")),
    ],
)
def test_the_macro_average(masks, name, outputs):
    measure = partial(getattr(metrics, name), multilabel=True)
    record = release(split(measure, LABELS, outputs), role="Train", masks=masks, simulated=True).record
    score = central.roc_auc_score if name == "auc" else getattr(central, f"{name}_score")
    expected = score(LABELS[:, :4], outputs[:, :4], average="macro")
    assert record.evaluate == {"m": pytest.approx(expected, abs=1e-12 if outputs.dtype == bool else 0.001)}
    assert record.pooled["m"].keys() == {"interval", "labels", "omittedLabels"}
    assert "m excludes 1 of 5 labels" in list_caveats(record)[0]


@with_and_without_masks
def test_silos_with_different_numbers_of_labels(masks):
    silos = [*split(macro_auc, LABELS, LOGITS), (900, {"m": macro_auc(LABELS[:, :4], LOGITS[:, :4])})]
    found = release(silos, role="Train", masks=masks)
    assert not found.record.evaluate
    assert "number of labels" in found.warnings["m"]


@with_and_without_masks
def test_the_size_limit(masks):
    random = np.random.default_rng(0)
    labels = random.random((100_000, 14)) < 0.2
    fits = macro_auc(labels, random.normal(2 * labels - 3, 3))
    many = np.eye(40)[random.integers(0, 40, 20_000)]
    scores = random.dirichlet(np.full(40, 0.1), len(many))
    small, large = (metrics.auc(many[:rows].argmax(1), scores[:rows], "macro") for rows in (50, None))
    found = release([(100_000, {"m": fits, "n": one}) for one in (small, small, large)], role="Train", masks=masks)
    assert found.record.evaluate == {"m": round(fits, 3)}
    assert "size limit" in found.warnings["n"]


@pytest.mark.parametrize(
    "measure", [metrics.auc, partial(metrics.average_precision, label="macro"), partial(metrics.f1, label="macro")]
)
def test_rejected_input_names_the_argument(measure):
    with pytest.raises(ValueError, match="multilabel=True"):
        measure(LABELS, LOGITS > 0)


def test_scores_in_place_of_predictions_name_the_argument():
    with pytest.raises(ValueError, match=r"convert scores to classes.*multilabel=True"):
        metrics.f1(LABELS, LOGITS)


@pytest.mark.parametrize("value", [macro_auc(LABELS, LOGITS), metrics.stratified_auc([], [])])
def test_differential_privacy_rejects_the_new_kinds(value):
    with pytest.raises(Unsuitable, match="differentialPrivacy"):
        MetricRules(has_noise=True).apply(900, {"m": value})


@pytest.mark.parametrize("measure", [metrics.auc, metrics.f1])
def test_the_error_for_too_many_labels_states_the_true_limit(measure):
    def measure_columns(count: int) -> float:
        labels = np.repeat([[0], [1]], count, axis=1)
        return measure(labels, labels, multilabel=True)

    with pytest.raises(ValueError, match="there are 20000 labels") as error:
        measure_columns(20_000)
    limit = int(re.search(r"pass 1 to (\d+) columns", str(error.value))[1])
    assert measure_columns(limit) == 1
    with pytest.raises(ValueError, match=f"there are {limit + 1} labels"):
        measure_columns(limit + 1)


@pytest.mark.parametrize(
    ("labels", "scores"), [(LABELS[:, 0], LOGITS[:, 0]), (LABELS[None], LOGITS[None]), (LABELS, LOGITS[:, :4])]
)
def test_both_arrays_need_one_column_per_label(labels, scores):
    with pytest.raises(ValueError, match="one row per example and one column per label"):
        macro_auc(labels, scores)


@pytest.mark.parametrize(("name", "expected"), [("precision", 1 / 3), ("recall", 1 / 2), ("f1", 2 / 5)])
def test_the_labels_with_true_examples_count_whatever_is_predicted(name, expected):
    """The first label has the precision 2/3 and the recall 1. The second is never predicted, and counts as 0. The other
    two have no true example, and are left out although they are predicted."""
    labels = [[1, 1, 0, 0], [1, 0, 0, 0], [0, 0, 0, 0]]
    predictions = [[1, 0, 1, 1], [1, 0, 0, 0], [1, 0, 0, 0]]
    assert getattr(metrics, name)(labels, predictions, multilabel=True) == pytest.approx(expected)


@pytest.mark.parametrize(("true", "predicted", "is_published"), [(10, 100, False), (11, 100, True), (100, 3, True)])
def test_a_label_is_rare_by_its_true_examples_and_not_by_its_predictions(true, predicted, is_published):
    rows = np.arange(300)
    labels, predictions = (np.column_stack([rows % 2, rows < count]) for count in (true, predicted))
    record = release(split(partial(metrics.f1, multilabel=True), labels, predictions)).record
    assert ("m" in record.external.metrics) == is_published
