"""The statistics from which a scaler of the pooled data follows.

The server only takes weighted means of a model's buffers, and the mean of the silos' standard deviations or maxima is
not that of the pooled data. So a scaler has one more buffer, whose rows are chosen such that their means determine the
pooled scale. It has a column for each feature. Its first row counts the rounds that it has seen.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import Any

import numpy as np
from numpy.typing import NDArray
from sklearn.base import clone
from sklearn.impute import SimpleImputer
from sklearn.preprocessing import MaxAbsScaler, MinMaxScaler, StandardScaler

Floats = NDArray[np.float64]

ROUNDING = 16 * np.finfo(np.float64).eps  # the relative error of a difference of two squares


class Statistics(ABC):
    """One silo's statistics for one scaler in one round. The methods' ``rows`` are the buffer without its first row."""

    height: int  # the number of those rows

    def __init__(self, measuring: Any) -> None:
        self._measuring = measuring  # a scaler that sees all of the round's inputs
        self.examples = 0

    def observe(self, inputs: Any, **options: Any) -> None:
        with np.errstate(invalid="ignore", divide="ignore"):  # a silo may have no value of a feature
            self._measuring.partial_fit(inputs, **options)
        self.examples += inputs.shape[0] if hasattr(inputs, "shape") else len(inputs)

    @abstractmethod
    def observed(self) -> Floats:
        """Returns what `contribution` needs to know of the observed inputs."""

    @abstractmethod
    def contribution(self, own: Floats, rows: Floats, rounds: int, factor: float = 1.0) -> Floats:
        """Returns the rows that this silo sends. ``own``: from `observed`. ``rows``: the received ones, which stand for
        so many ``rounds``. ``factor``: the silo's number of examples, divided by its weight in the server's mean."""

    @abstractmethod
    def arrays(self, step: Any, rows: Floats) -> dict[str, Floats]:
        """Returns the scaler's arrays by attribute."""


class Moments(Statistics):
    """Statistics for means and standard deviations.

    The rows are the share of the examples that have a value, and that share times the silo's mean, its square, and the
    variance. They are running means over the rounds, so a silo that has missed the first round still counts.
    """

    height = 4

    def __init__(self, variances: bool) -> None:
        super().__init__(StandardScaler(with_mean=False))
        self._variances = variances  # an imputer needs none, so they stay in the silo

    def observed(self) -> Floats:
        mean, variance = (
            np.nan_to_num(moment).astype(np.float64) for moment in (self._measuring.mean_, self._measuring.var_)
        )
        share = self._measuring.n_samples_seen_ / self.examples
        own: Floats = np.array([np.ones_like(mean), mean, mean**2 * self._variances, variance * self._variances])
        own *= share
        return own

    def contribution(self, own: Floats, rows: Floats, rounds: int, factor: float = 1.0) -> Floats:
        running: Floats = rows + (own * factor - rows) / (rounds + 1) if rounds else own * factor
        return running

    def arrays(self, step: Any, rows: Floats) -> dict[str, Floats]:
        mean, square, within = rows[1:] / np.where(rows[0] > 0, rows[0], 1)
        between = square - mean**2
        deviation = np.sqrt(within + np.where(between > ROUNDING * square, between, 0))
        constant = deviation <= 1e-12 * abs(mean)  # scikit-learn does not scale such a feature either
        return {"mean_": mean, "statistics_": mean, "scale_": np.where(constant, 1, deviation)}


class Extremes(Statistics):
    """Statistics for minima and maxima.

    Three rows describe the maximum: the agreed value, whether the silo's own exceeds it, and the own value if it does.
    The next agreed value is the mean of those that exceed it. In each round at least one silo drops out of that mean,
    and usually half of them, until the pooled maximum remains. Three more rows do the same for the negated minimum.
    """

    height = 6

    def observed(self) -> Floats:
        seen = self._measuring
        return np.array([seen.max_abs_] * 2 if isinstance(seen, MaxAbsScaler) else [seen.data_max_, -seen.data_min_])

    def is_beyond(self, own: Floats, rows: Floats) -> bool:
        """Whether the silo has a value outside the agreed range, by more than the rounding error of a mean."""
        agreed = self._agreed(rows)
        return bool((own > agreed + ROUNDING * abs(agreed)).any())

    def has_grown(self, rows: Floats) -> bool:
        """Whether a silo had a value outside the range that was agreed before the round that gave these rows."""
        before = np.split(rows, 3)[0]
        return bool((self._agreed(rows) > before + ROUNDING * abs(before)).any())

    def contribution(self, own: Floats, rows: Floats, rounds: int, factor: float = 1.0) -> Floats:
        agreed = self._agreed(rows)
        exceeds = own > agreed if rounds else ~np.isnan(own)
        return np.concatenate([agreed, exceeds, np.where(exceeds, own, 0)])

    def arrays(self, step: Any, rows: Floats) -> dict[str, Floats]:
        return dict(vars(clone(step).fit(self._agreed(rows) * [[1], [-1]])))

    @staticmethod
    def _agreed(rows: Floats) -> Floats:
        agreed, shares, values = np.split(rows, 3)
        return np.where(shares > 0, values / np.where(shares > 0, shares, 1), agreed)


def statistics_for(step: Any) -> Statistics | None:
    """Returns new statistics for a step of a pipeline; None if means cannot give what the step learns."""
    if type(step) is StandardScaler and (step.with_mean or step.with_std):
        return Moments(step.with_std)
    if type(step) in (MinMaxScaler, MaxAbsScaler):
        return Extremes(type(step)())
    if type(step) is SimpleImputer and step.strategy == "mean" and isinstance(step.missing_values, float):
        return Moments(False) if np.isnan(step.missing_values) else None
    return None
