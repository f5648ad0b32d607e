"""The names that frameworks give to metrics, and metrics whose mean over the silos misleads."""

from __future__ import annotations

import pytest

from umbel.sdk.reported_metrics import valid_metrics


@pytest.mark.parametrize(
    ("method", "returned", "counted"),
    [
        ("evaluate", {"eval_loss": 1, "val/top5": 2}, {"loss": 1, "top5": 2}),
        ("evaluate", {"loss": 1, "val_loss": 2}, {"loss": 1}),
        ("evaluate", {"val_loss": 1, "test_loss": 2}, {}),
        ("fit", {"train_loss": 1, "val_top5": 2}, {"loss": 1}),
    ],
)
def test_a_prefix_is_understood_if_it_leaves_no_doubt(method, returned, counted):
    ranges = dict.fromkeys(("loss", "top5"), (0, 9))
    found, remarks = valid_metrics(returned, ranges, method)
    assert {name: found[name] for name in ranges if name in found} == counted
    assert bool(remarks) == (len(counted) < len(returned))


@pytest.mark.parametrize(
    ("name", "told"), [("auc", 1), ("macro_F1", 1), ("recall", 1), ("dice", 1), ("accuracy", 0), ("sauce", 0)]
)
def test_a_metric_that_is_no_mean_gets_a_notice(name, told):
    found, remarks = valid_metrics({name: 0.5}, {name: (0, 1)}, "evaluate")
    assert found == {name: 0.5}
    assert sum("mean over the silos" in remark.text for remark in remarks) == told
