"""The names that frameworks give to metrics."""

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
