"""Merges a histogram of scores into the groups from which the report draws its curves.

A group is [negatives, positives, mean score], and the highest scores come first. No count lies between 0 and the
privacy threshold, but a group can have only one outcome.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import numpy as np

from umbel.common.merging_runs import merge_runs
from umbel.sdk.metric_kinds.base import Details, Floats
from umbel.sdk.metric_kinds.histogram import ScoreHistogram, bins_of, sigmoid
from umbel.sdk.metric_kinds.intervals import round_to_two_digits

MAX_GROUPS = 20  # of `group_by_size`
CUTOFFS = np.concatenate([np.arange(10) / 1000, np.arange(1, 100) / 100])


def group_by_size(histogram: ScoreHistogram, min_count: int) -> Details:
    """Returns ``groups`` of similar size. Their mean score is None unless the scores are probabilities.

    Such a group usually closes on an event, so its cutoff would reveal that patient's outcome and is not returned.
    """
    target_size = (histogram.negatives + histogram.positives).sum() / MAX_GROUPS
    groups = [np.zeros(3)]
    for row in _tabulate(histogram):
        if groups[-1][:2].sum() >= target_size and not _has_small_count(groups[-1], min_count):
            groups.append(np.zeros(3))
        groups[-1] += row
    # The last group has only what was left over, and may have to join those before it.
    while _has_small_count(groups[-1], min_count):
        groups[-2:] = [groups[-2] + groups[-1]]
    has_mean = histogram.has_probabilities
    return {"groups": [_describe(group, lambda mean: round(mean, 3) if has_mean else None) for group in groups]}


def group_by_risk(histogram: ScoreHistogram, min_count: int) -> Details:
    """Returns ``groups`` of probabilities, and as ``cutoffs`` the lower bound of each."""
    steps = np.zeros((len(CUTOFFS), 3))
    np.add.at(steps, np.searchsorted(bins_of(CUTOFFS), histogram.bins, side="right") - 1, _tabulate(histogram))
    # The blocks do not depend on outcomes, so a cutoff says nothing about the patient next to it.
    blocks = merge_runs(len(steps), lambda run: bool(steps[run, :2].sum() >= min_count))
    totals = np.array([steps[block].sum(axis=0) for block in blocks])
    groups = merge_runs(len(blocks), lambda run: not _has_small_count(totals[run].sum(axis=0), min_count))[::-1]
    return {
        "groups": [_describe(totals[group].sum(axis=0), round_to_two_digits) for group in groups],
        "cutoffs": [float(CUTOFFS[blocks[group.start].start]) for group in groups],
    }


def _tabulate(histogram: ScoreHistogram) -> Floats:
    """Returns each bin's negatives, positives and sum of scores."""
    _, negatives, positives = histogram
    return np.stack([negatives, positives, (negatives + positives) * sigmoid(histogram.logits)], axis=1)


def _has_small_count(group: Floats, min_count: int) -> bool:
    negatives, positives, _ = group
    return bool(0 < negatives < min_count or 0 < positives < min_count)


def _describe(group: Floats, round_mean: Callable[[float], float | None]) -> list[Any]:
    negatives, positives, score_sum = group
    return [int(negatives), int(positives), round_mean(float(score_sum / (negatives + positives)))]
