"""The histogram of scores by outcome, from which the ROC curve and calibration are computed."""

import math
from typing import NamedTuple

import numpy as np

from umbel.sdk.metric_kinds.base import Floats
from umbel.sdk.metric_kinds.intervals import Interval, Z, wilson
from umbel.sdk.metric_kinds.layouts import Integers

BLOCK = 2**13  # rows whose temporary arrays fit into the cache
BINS = 512  # for one unit of a probability's logit
FINEST = 1e-12  # scores that are closer to 0 or 1 are not told apart, nor those beyond its inverse
TOLERANCE = 0.001  # by which crowded scores may change the area under a curve without a notice
CROWDED_BINS = 16  # normal scores whose middle 90 % span more bins lose less than that


def bins_of(scores: Floats) -> Integers:
    """Returns each score's bin. Bins are the same in every silo, and keep the order of any scores.

    Between 0 and 1 they follow the logit.
    """
    bins = np.empty(scores.shape, np.int64)
    for start in range(0, len(scores), BLOCK):
        block = np.clip(scores[start : start + BLOCK], -1 / FINEST, 1 / FINEST)
        bins[start : start + BLOCK] = np.floor(BINS * (np.arcsinh(block / FINEST) + np.arcsinh((block - 1) / FINEST)))
    return bins


BIN_OF_ZERO, BIN_OF_ONE = bins_of(np.array([0.0, 1.0])).tolist()


def sigmoid(logits: Floats) -> Floats:
    probabilities: Floats = (1 + np.tanh(logits / 2)) / 2
    return probabilities


class ScoreHistogram(NamedTuple):
    """The occupied bins from the highest score down, with their numbers of negative and positive examples."""

    bins: Integers
    negatives: Floats
    positives: Floats

    @classmethod
    def of(cls, keys: Integers, counts: Floats) -> ScoreHistogram:
        """Reads counts whose keys are 2 × the bin + the label."""
        bins, places = np.unique(-(keys >> 1), return_inverse=True)
        return cls(-bins, *(np.bincount(places, counts * (keys & 1 == label)).astype(np.float64) for label in (0, 1)))

    @property
    def has_both_classes(self) -> bool:
        return bool(self.negatives.any() and self.positives.any())

    @property
    def has_probabilities(self) -> bool:
        return bool(self.bins[-1] >= BIN_OF_ZERO and self.bins[0] <= BIN_OF_ONE)

    @property
    def logits(self) -> Floats:
        """The logit at the middle of each bin, if the scores are probabilities."""
        return (self.bins + 0.5) / BINS

    def auc(self) -> float:
        if not self.has_both_classes:
            return math.nan
        found = np.cumsum(self.positives)
        return float(self.negatives @ (found - self.positives / 2) / (found[-1] * self.negatives.sum()))

    def average_precision(self) -> float:
        found = np.cumsum(self.positives)
        if not found[-1]:
            return math.nan
        return float(self.positives @ (found / (found + np.cumsum(self.negatives))) / found[-1])

    def auc_interval(self) -> Interval:
        """Returns DeLong's interval."""
        area = self.auc()
        variance = 0.0
        # A negative's placement is the share of positives above it, and a positive's the share of negatives below it,
        # which reverses the bins. Ties count half. Each class adds the variance of its placements, divided by its size.
        for counts, other_counts in ((self.negatives, self.positives), (self.positives[::-1], self.negatives[::-1])):
            placements = (np.cumsum(other_counts) - other_counts / 2) / other_counts.sum()
            variance += float(counts @ (placements - area) ** 2 / (counts.sum() - 1) / counts.sum())
        return max(0.0, area - Z * math.sqrt(variance)), min(1.0, area + Z * math.sqrt(variance))

    def average_precision_interval(self) -> Interval:
        """Returns Wilson's interval, as for a proportion of the positive examples (Boyd, Eng and Page, 2013)."""
        return wilson(self.average_precision() * self.positives.sum(), self.positives.sum())

    def is_coarse(self) -> bool:
        """Whether the scores crowd into so few bins that these may change the area by more than `TOLERANCE`.

        Ties alone do not show that: a small tree has many, since its scores are equal, and its bins lose nothing.
        """
        bins, negatives, positives = self
        tied_share = negatives @ positives / max(1.0, negatives.sum() * positives.sum())
        if tied_share / 2 <= TOLERANCE:
            return False
        # Both classes weigh the same, as they do in the area.
        shares = np.cumsum(negatives / negatives.sum() + positives / positives.sum()) / 2
        highest, lowest = bins[np.searchsorted(shares, [0.05, 0.95])]
        return bool(highest - lowest <= CROWDED_BINS)
