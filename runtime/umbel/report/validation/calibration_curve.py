"""Reduces published score groups to the points and the smooth curve of a calibration plot."""

from collections.abc import Sequence
from itertools import pairwise
from typing import NamedTuple

import numpy as np

from umbel.sdk.metric_kinds.base import Floats
from umbel.sdk.metric_kinds.histogram import sigmoid

MAX_POINTS = 10
MIN_RISKS_FOR_LINE = 3  # the numbers of distinct risks that a curve needs
MIN_RISKS_FOR_SPLINE = 6
RISK_LIMITS = (0.0001, 0.995)  # a mean risk may have been rounded to 0 or 1, which have no logit
KNOT_QUANTILES = (0.1, 0.5, 0.9)
RIDGE = 0.01  # keeps the coefficients finite if the risks separate the outcomes
MAX_ITERATIONS = 100
CURVE_POINTS = 100


class RiskGroup(NamedTuple):
    """Examples with similar predictions. ``risk`` is their mean, and ``parts`` the number of score groups in it."""

    risk: float
    negatives: int
    positives: int
    parts: int = 1

    @property
    def examples(self) -> int:
        return self.negatives + self.positives

    @property
    def information(self) -> float:
        """The variance of the group's events, if the predictions are right."""
        return self.examples * self.risk * (1 - self.risk)

    def join(self, other: RiskGroup) -> RiskGroup:
        risk = (self.risk * self.examples + other.risk * other.examples) / (self.examples + other.examples)
        return RiskGroup(
            risk, self.negatives + other.negatives, self.positives + other.positives, self.parts + other.parts
        )


def merge_groups(groups: Sequence[RiskGroup]) -> list[RiskGroup]:
    """Merges the two neighbors with the least information, until there are few enough groups."""
    merged = list(groups)
    while len(merged) > MAX_POINTS:
        pairs = [first.information + second.information for first, second in pairwise(merged)]
        start = pairs.index(min(pairs))
        merged[start : start + 2] = [merged[start].join(merged[start + 1])]
    return merged


def fit_curve(groups: Sequence[RiskGroup], *, start: float, end: float) -> list[tuple[float, float]]:
    """Returns predicted and observed risks from ``start`` to ``end``; [] if there are too few groups.

    The curve is a logistic regression on the logit of the risk, as a restricted cubic spline for many groups.
    """
    risks, negatives, positives, _ = np.array(groups, np.float64).T
    logits = _to_logits(risks)
    distinct = np.unique(logits)
    if len(distinct) < MIN_RISKS_FOR_LINE:
        return []
    knots = np.quantile(distinct, KNOT_QUANTILES) if len(distinct) >= MIN_RISKS_FOR_SPLINE else None
    coefficients = _fit_logistic(_build_design(logits, knots), negatives=negatives, positives=positives)
    first, last = _to_logits(np.array([start, end], np.float64))
    grid = np.linspace(first, last, CURVE_POINTS)
    return list(zip(sigmoid(grid).tolist(), sigmoid(_build_design(grid, knots) @ coefficients).tolist(), strict=True))


def _to_logits(risks: Floats) -> Floats:
    clipped = risks.clip(*RISK_LIMITS)
    return np.asarray(np.log(clipped / (1 - clipped)), np.float64)


def _build_design(logits: Floats, knots: Floats | None) -> Floats:
    columns = [np.ones(len(logits)), logits]
    if knots is not None:
        first, middle, last = knots
        # With these weights, the sum of the cubes is linear beyond the last knot.
        weights = np.array([last - middle, first - last, middle - first]) / (last - middle)
        columns.append(np.maximum(logits[:, None] - knots, 0) ** 3 @ weights / (last - first) ** 2)
    return np.column_stack(columns)


def _fit_logistic(design: Floats, *, negatives: Floats, positives: Floats) -> Floats:
    """Returns the coefficients, by Newton's method with step halving."""

    def loss(coefficients: Floats) -> float:
        logits = design @ coefficients
        penalty = RIDGE / 2 * coefficients @ coefficients
        return float(negatives @ np.logaddexp(0, logits) + positives @ np.logaddexp(0, -logits) + penalty)

    coefficients = np.zeros(design.shape[1])
    for _ in range(MAX_ITERATIONS):
        risks = sigmoid(design @ coefficients)
        expected = (negatives + positives) * risks
        information = (design.T * expected * (1 - risks)) @ design + RIDGE * np.eye(len(coefficients))
        step = np.linalg.solve(information, design.T @ (positives - expected) - RIDGE * coefficients)
        while loss(coefficients + step) > loss(coefficients):
            step /= 2
        coefficients += step
        if abs(step).max() < 1e-6:
            break
    return coefficients
