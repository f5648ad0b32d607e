"""The losses. Each row's gradient, hessian and loss is rounded to an integer, so that their sums are exact."""

import functools
import math
from collections.abc import Iterator
from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from umbel.analytics.trees.model import Integers

Floats = NDArray[np.float64]
HESSIAN_UNIT = 2.0**-24  # a hessian is at most 1/2, and so at most 2^23 units
LOSS_UNIT = 2.0**-24
SCORE_BINS = 1024


@dataclass(frozen=True)
class Objective:
    """The loss that boosting minimizes.

    ``classes`` is 0 for regression. Margins have a row for each output, and a column for each row of the table.
    """

    classes: int
    scale: float = 1.0

    @property
    def outputs(self) -> int:
        return self.classes if self.classes > 2 else 1

    @property
    def metric(self) -> str:
        return {0: "rmse", 2: "logloss"}.get(self.classes, "mlogloss")

    @property
    def units(self) -> tuple[float, float]:
        """What the integer 1 stands for in a gradient and in a hessian."""
        return (HESSIAN_UNIT, HESSIAN_UNIT) if self.classes else (self.scale * 2.0**-30, 1.0)

    def derivatives(self, margins: Floats, target: Floats, output: int) -> tuple[Floats, Floats]:
        """Returns gradients of at most 2^32 units, and hessians of at least one."""
        if not self.classes:
            return np.rint(self._residuals(margins, target) * 2.0**30), np.ones(len(target))
        if self.classes == 2:
            probability = 1 / (1 + np.exp(-np.clip(margins[0], -100, 100)))
            factor = 1
        else:
            probability = np.exp(margins[output] - _log_sum_exp(margins))
            factor = 2  # as in xgboost's softmax
        gradients = probability - (target == (1 if self.classes == 2 else output))
        hessians = factor * probability * (1 - probability)
        return np.rint(gradients / HESSIAN_UNIT), np.maximum(np.rint(hessians / HESSIAN_UNIT), 1)

    def loss(self, margins: Floats, target: Floats) -> Integers:
        """Returns the sum of the losses as whole units, and as units of a unit."""
        if not self.classes:
            losses = self._residuals(margins, target) ** 2
        elif self.classes == 2:
            losses = np.logaddexp(0, np.where(target == 1, -margins[0], margins[0]))
        else:
            losses = _log_sum_exp(margins) - margins[target.astype(np.intp), np.arange(len(target))]
        rest, whole = np.modf(np.minimum(losses, 1000) / LOSS_UNIT)
        return np.array([whole.astype(np.int64).sum(), np.rint(rest / LOSS_UNIT).astype(np.int64).sum()])

    def mean_loss(self, summed: Integers, rows: int) -> float:
        mean = (int(summed[0]) + int(summed[1]) * LOSS_UNIT) * LOSS_UNIT / rows
        return mean if self.classes else math.sqrt(mean) * self.scale

    def _residuals(self, margins: Floats, target: Floats) -> Floats:
        residuals: Floats = np.clip((margins[0] - target) / self.scale, -4, 4)
        return residuals


def score_counts(margins: Floats, target: Floats) -> Integers:
    """Returns a histogram of the margins for each of two classes."""
    bins = np.clip(margins[0] * 50 + SCORE_BINS // 2, 0, SCORE_BINS - 1).astype(np.intp)
    return np.bincount(bins + SCORE_BINS * target.astype(np.intp), minlength=2 * SCORE_BINS).reshape(2, -1)


def auc(counts: Integers, min_examples: int) -> float | None:
    """Returns the area under the ROC curve from the sum of `score_counts`; None if a class is too small."""
    negative, positive = counts.astype(np.float64)
    if min(negative.sum(), positive.sum()) < min_examples:
        return None
    return float((positive * (np.cumsum(negative) - negative / 2)).sum() / negative.sum() / positive.sum())


def chunks(rows: int, size: int = 1 << 16) -> Iterator[slice]:
    return (slice(start, start + size) for start in range(0, rows, size))


def _log_sum_exp(margins: Floats) -> Floats:
    """Adds the classes one by one, because the order of NumPy's `sum`, and so its rounding, depends on the shape."""
    largest = margins.max(axis=0)
    logarithm: Floats = largest + np.log(functools.reduce(np.add, np.exp(margins - largest)))
    return logarithm
