"""Merges a histogram of scores into the groups from which the report draws its curves.

A group is [negatives, positives, mean score], and the highest scores come first. The counts are exact here, and get
their noise in `umbel.aggregation.score_noise`.

Cutoffs depend only on the scores and the number of groups, so they say nothing about the patients next to them. They
split the sum of p(1 − p) equally. That sum is the variance of a group's events, so the noise is equally small beside
the sampling error in every group.
"""

import numpy as np

from umbel.common.merging_runs import merge_runs
from umbel.sdk.metric_kinds.base import Details, Floats
from umbel.sdk.metric_kinds.histogram import ScoreHistogram, bins_of, sigmoid
from umbel.sdk.metric_kinds.intervals import round_to_two_digits

NOISE = "noise"  # in a metric's details: the standard deviation of the noise on each group's events
SECRET_LOST = "noiseSecretLost"

MIN_GROUPS = 3
MAX_GROUPS = 20
# Two significant digits from 0.0001 up, and tenths of a percent above 99 %.
CUTOFFS = np.concatenate([[0], *(np.arange(10, 100) / 10**n for n in (5, 4, 3, 2)), np.arange(991, 1000) / 1000])


def group_scores(histogram: ScoreHistogram, min_count: int) -> Details:
    """Returns ``groups`` of at least ``min_count`` examples. A single group has only the class totals.

    Probabilities also get ``cutoffs``, the lower bound of each group. Other scores are split into groups of equal size,
    whose mean score is None.
    """
    wanted = _count_groups(histogram, min_count)
    _, negatives, positives = histogram
    examples = negatives + positives
    if not histogram.has_probabilities:
        starts = _split(weights=examples, examples=examples, wanted=wanted, min_count=min_count)
        counts = np.add.reduceat(np.column_stack([negatives, positives]), starts)
        return {"groups": [[int(others), int(events), None] for others, events in counts]}
    risks = sigmoid(histogram.logits)
    # A step has the bins between two neighbors among `CUTOFFS`.
    cutoffs = CUTOFFS[np.searchsorted(bins_of(CUTOFFS), histogram.bins, side="right") - 1]
    first_bins = np.flatnonzero(np.diff(cutoffs, prepend=1))
    bins = np.column_stack([negatives, positives, examples * risks, examples * risks * (1 - risks)])
    steps = np.add.reduceat(bins, first_bins)
    starts = _split(weights=steps[:, 3], examples=steps[:, :2].sum(axis=1), wanted=wanted, min_count=min_count)
    between = [_choose_cutoff(above=cutoffs[first - 1], below=cutoffs[first]) for first in first_bins[starts[1:]]]
    return {
        "groups": [
            [int(others), int(events), round_to_two_digits(risk_sum / (others + events))]
            for others, events, risk_sum, _ in np.add.reduceat(steps, starts).tolist()
        ],
        "cutoffs": [*between, 0.0],
    }


def _count_groups(histogram: ScoreHistogram, min_count: int) -> int:
    rarer = int(min(histogram.negatives.sum(), histogram.positives.sum()))
    count = min(MAX_GROUPS, rarer // min_count)
    return count if count >= MIN_GROUPS or min_count == 1 else 1


def _split(*, weights: Floats, examples: Floats, wanted: int, min_count: int) -> list[int]:
    """Returns where each run of rows starts. Tied scores and ``min_count`` can leave fewer runs than ``wanted``."""
    starts = np.arange(len(weights))  # a score with few levels keeps them
    if len(weights) > wanted:
        targets = weights.sum() * np.arange(1, wanted) / wanted
        nearest = abs(np.cumsum(weights[:-1]) - targets[:, None]).argmin(axis=1) + 1
        starts = np.unique([0, *nearest])
    sizes = np.add.reduceat(examples, starts)
    return [int(starts[run.start]) for run in merge_runs(len(sizes), lambda run: bool(sizes[run].sum() >= min_count))]


def _choose_cutoff(*, above: float, below: float) -> float:
    """Returns the middle one of the cutoffs that separate two steps, so that it is no patient's rounded score."""
    candidates = CUTOFFS[(below < CUTOFFS) & (above >= CUTOFFS)]
    return float(candidates[abs(candidates - (above + below) / 2).argmin()])
