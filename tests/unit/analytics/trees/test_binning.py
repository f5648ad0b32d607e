"""The bins that the server chooses from counts."""

from typing import NamedTuple

import numpy as np
import pytest

from umbel.analytics.trees.cells import SIZES, counts_in
from umbel.analytics.trees.feature_cells import FeatureCells
from umbel.analytics.trees.model import Feature

NORMAL = np.random.default_rng(0).normal(size=20_000)


class Bins(NamedTuple):
    edges: list[float]
    counts: np.ndarray


def binned(values, bins=64) -> Bins:
    values = np.asarray(values, np.float64)
    cells = FeatureCells(bins, min_examples=11)
    for level in range(len(SIZES)):
        cells.refine(level, counts_in(values, level, cells.parents))
    feature = Feature("x", cells.edges())
    return Bins(feature.edges, np.bincount(feature.binned(values), minlength=feature.bins))


@pytest.mark.parametrize(
    "values", [NORMAL, np.exp(8 * NORMAL), 2000 + NORMAL, -1e-30 * NORMAL, [*NORMAL, 1e300, -1e300]]
)
def test_bins_are_about_equally_full_at_any_scale(values):
    _, counts = binned(values)
    assert 60 <= len(counts) <= 64
    assert counts.max() < 2 * len(values) / 64


def test_each_frequent_value_has_a_bin_and_edges_are_round():
    edges, counts = binned(np.repeat([-1, -0.0, 0, 2019, 2020, 2021], [11, 6, 6, 5000, 12, 5000]))
    assert (edges, counts.tolist()) == ([-0.5, 1000, 2020, 2021], [11, 12, 5000, 12, 5000])


def test_a_very_frequent_value_leaves_the_other_bins_to_the_rest():
    assert len(binned([*NORMAL[:2000], *[0] * 100_000]).counts) >= 60


@pytest.mark.parametrize("values", [NORMAL[:300], NORMAL[:21], [1] * 100 + [2] * 10, [5] * 30])
def test_no_bin_is_below_the_privacy_threshold(values):
    assert binned(values).counts.min() >= 11
