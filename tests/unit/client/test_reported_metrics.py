"""The metrics that the user's code returns: a number counts in any wrapping, and other values are reported."""

import math
from typing import Any

import numpy as np
import pytest

from umbel import metrics
from umbel.common.contracts.failure_codes import MEAN_DROPS_VALUES, METRIC_NOT_A_NUMBER, METRIC_NOT_POOLED
from umbel.sdk import reported_metrics

INF = math.inf
RANGES = {"loss": (-INF, INF), "accuracy": (0.0, 1.0), "mae": (0.0, INF), "f1": (0.0, 1.0)}


@pytest.mark.parametrize(
    "value",
    [
        0.5,
        np.float32(0.5),
        np.array(0.5),
        np.array([0.5]),
        np.array([[0.5]], np.float16),
        [0.5],
        (np.float64(0.5),),
        "0.5",
    ],
    ids=repr,
)
def test_a_number_counts_in_any_wrapping(value: Any) -> None:
    assert reported_metrics.valid_metrics({"loss": value}, RANGES) == ({"loss": 0.5}, [])


@pytest.mark.frameworks
def test_a_tensor_counts_also_one_with_a_gradient() -> None:
    import torch

    found, remarks = reported_metrics.valid_metrics({"loss": torch.tensor([0.5], requires_grad=True).mean()}, RANGES)
    assert (found, remarks) == ({"loss": 0.5}, [])


@pytest.mark.parametrize(("value", "counts"), [(True, 1.0), (np.False_, 0.0), (7, 7.0), (10**400, INF)], ids=str)
def test_other_kinds_of_number(value: Any, counts: float) -> None:
    assert reported_metrics.as_float(value) == counts


@pytest.mark.parametrize(
    ("value", "why"),
    [
        (None, "is None"),
        (np.array(None), "is None"),
        (np.array([0.1, 0.2]), "is of type ndarray, not one number"),
        ({"precision": 0.5}, "is of type dict, not one number"),
        ("high", "is of type str, not one number"),
        (1j, "is of type complex, not one number"),
        (len, "is of type builtin_function_or_method, not one number"),
    ],
    ids=str,
)
def test_an_invalid_metric_is_left_out_alone(value: Any, why: str) -> None:
    found, (remark,) = reported_metrics.valid_metrics({"loss": 0.25, "f1": value}, RANGES)
    assert found == {"loss": 0.25}
    assert remark.text == f"metric f1 {why}, so it does not count"


def test_a_value_outside_its_range_is_sent_unchanged_and_reported() -> None:
    found, (high, low) = reported_metrics.valid_metrics({"accuracy": 83.0, "mae": -1}, RANGES)
    assert found == {"accuracy": 83.0, "mae": -1.0}
    assert high.text.startswith("metric accuracy is 83, beyond its range (0 to 1), and counts as 1;")
    assert low.text.startswith("metric mae is -1, beyond its range (at least 0), and counts as 0;")


def test_a_value_that_is_not_finite_is_sent_and_reported() -> None:
    found, remarks = reported_metrics.valid_metrics({"loss": INF, "f1": math.nan}, RANGES)
    assert found["loss"] == INF
    assert math.isnan(found["f1"])
    assert [remark.text.partition(",")[0] for remark in remarks] == ["metric loss is inf", "metric f1 is nan"]


def test_undeclared_names_are_reported_together_with_similar_declared_ones() -> None:
    found, (remark,) = reported_metrics.valid_metrics({"MAE": 12.0, "support": {"yes": 50}, 3: 1.0}, RANGES)
    assert found == {}
    assert remark.text.startswith("MAE (did you mean mae?), support, 3 are not metrics of this job")


def test_no_name_is_reported_if_the_server_does_not_tell_the_declared_ones() -> None:
    assert reported_metrics.valid_metrics({"MAE": 12.0}, {}) == ({"MAE": 12.0}, [])


def test_a_name_that_cannot_be_sent_is_left_out_alone() -> None:
    found, _ = reported_metrics.valid_metrics({"loss": 1.0, "\ud800": 2.0}, RANGES)
    assert found == {"loss": 1.0}


@pytest.mark.parametrize(
    ("returned", "codes"),
    [
        ({"f1": 0.5}, [METRIC_NOT_POOLED]),
        ({"val_f1": np.float32(0.5)}, [METRIC_NOT_POOLED]),
        ({"f1": round(metrics.f1([0, 1], [0, 1]), 2)}, [METRIC_NOT_POOLED]),
        ({"f1": metrics.f1([0, 1], [0, 1])}, []),
        ({"f1": math.nan}, []),
        ({"f1": None}, []),
        ({"mae": 0.5, "undeclared": [0.1, 0.2]}, []),
        ({"mae": [0.1, 0.2]}, [METRIC_NOT_A_NUMBER]),
        (0.5, [METRIC_NOT_A_NUMBER]),
    ],
    ids=str,
)
def test_an_evaluation_fails_rather_than_publish_a_wrong_number_or_lose_one(returned: Any, codes: list[Any]) -> None:
    _, remarks = reported_metrics.valid_metrics(returned, RANGES, "evaluate", pooled_only=["f1"])
    assert [remark.code for remark in remarks if remark.code] == codes
    assert all(remark.of_data for remark in remarks if remark.code)  # so a private silo does not fail


@pytest.mark.parametrize(
    ("value", "sent"), [(0.5, {}), (metrics.f1([0, 1], [0, 1]), {}), (metrics.mean([0, 1]), {"f1": 0.5})], ids=str
)
def test_training_sends_only_means_and_never_fails(value: float, sent: dict[str, float]) -> None:
    found, remarks = reported_metrics.valid_metrics({"f1": value, "mae": [0.1, 0.2]}, RANGES, "fit", pooled_only=["f1"])
    assert found == sent
    assert not any(remark.code for remark in remarks)


@pytest.mark.parametrize("returned", [0.5, [0.5, 0.6], "loss"], ids=str)
def test_metrics_without_names_do_not_count(returned: Any) -> None:
    found, (remark,) = reported_metrics.valid_metrics(returned, RANGES)
    assert found == {}
    assert remark.text.endswith("return numbers by name, as a dict")


@pytest.mark.parametrize(
    ("value", "count"),
    [(5, 5), (np.int64(5), 5), (np.array([5]), 5), (5.0, 5), (5.5, None), (True, None), ("5", None), (None, None)],
    ids=str,
)
def test_a_count_is_a_whole_number(value: Any, count: int | None) -> None:
    assert reported_metrics.as_count(value) == count


@pytest.mark.parametrize(
    ("values", "counts", "codes"),
    [
        ([0.5, 2.0], [4, 0], [MEAN_DROPS_VALUES]),
        ([math.inf], 0, [MEAN_DROPS_VALUES]),
        ([0.5, math.nan, 0.0], [4, 0, 0], []),  # the losses of batches without labels
        ([0.5, 2.0], [True, False], []),
    ],
)
def test_a_value_with_a_count_of_zero_is_refused(values: list[float], counts: object, codes: list[object]) -> None:
    totals = metrics.Totals()
    for batch in (metrics.mean(values, counts), metrics.mean([0.5])):
        totals.add({"mae": batch})
    _, remarks = reported_metrics.valid_metrics(totals.result(), RANGES, "evaluate")
    assert [remark.code for remark in remarks] == codes
