"""The statistics from which a scaler of the pooled data follows.

The server only takes weighted means of a model's buffers, and the mean of the silos' standard deviations is
not that of the pooled data. So a scaler has one more buffer, whose rows are chosen such that their means determine the
pooled scale. It has a column for each feature. Its first row counts the rounds that it has seen.
"""

from typing import Any

import numpy as np
from numpy.typing import NDArray
from sklearn.base import clone
from sklearn.impute import SimpleImputer
from sklearn.preprocessing import MaxAbsScaler, MinMaxScaler, StandardScaler

Floats = NDArray[np.float64]

ROUNDING = 16 * np.finfo(np.float64).eps  # the relative error of a difference of two squares


class Moments:
    """One silo's statistics for means and standard deviations, for one scaler in one round.

    The methods' ``rows`` are the buffer without its first row. They are the share of the examples that have a value,
    and that share times the silo's mean, its square, and the variance. They are running means over the rounds, so a
    silo that has missed the first round still counts.
    """

    num_rows = 4

    def __init__(self, variances: bool) -> None:
        self._measuring = StandardScaler(with_mean=False)  # it sees all of the round's inputs, and transforms none
        self._variances = variances  # an imputer needs none, so they stay in the silo
        self.examples = 0

    def observe(self, inputs: Any, **options: Any) -> None:
        with np.errstate(invalid="ignore", divide="ignore"):  # a silo may have no value of a feature
            self._measuring.partial_fit(inputs, **options)
        self.examples += inputs.shape[0] if hasattr(inputs, "shape") else len(inputs)

    def summarize(self) -> Floats:
        """Returns what `contribution` needs to know of the observed inputs."""
        mean = np.nan_to_num(self._measuring.mean_).astype(np.float64)
        variance = np.nan_to_num(self._measuring.var_).astype(np.float64)
        share = self._measuring.n_samples_seen_ / self.examples
        local: Floats = np.array([np.ones_like(mean), mean, mean**2 * self._variances, variance * self._variances])
        local *= share
        return local

    def contribution(self, local: Floats, rows: Floats, rounds: int, factor: float = 1.0) -> Floats:
        """Returns the rows that this silo sends.

        Args:
            local: The result of `summarize`.
            rows: The received rows.
            rounds: The number of rounds that they stand for.
            factor: The silo's number of examples, divided by its weight in the server's mean.
        """
        running: Floats = rows + (local * factor - rows) / (rounds + 1) if rounds else local * factor
        return running

    def compute_scale(self, step: Any, rows: Floats) -> dict[str, Floats]:
        """Returns the scaler's arrays by attribute."""
        # The pooled variance is that within the silos plus that between their means. Two equally large silos with the
        # means 0 and 4 and the variance 1 give mean = 2, square = 8, and the variance 1 + (8 − 2²) = 5.
        mean, square, within = rows[1:] / np.where(rows[0] > 0, rows[0], 1)
        between = square - mean**2
        deviation = np.sqrt(within + np.where(between > ROUNDING * square, between, 0))
        constant = deviation <= 1e-12 * abs(mean)  # scikit-learn does not scale such a feature either
        return {"mean_": mean, "statistics_": mean, "scale_": np.where(constant, 1, deviation)}


class StoredRange:
    """Reads the minima and maxima in a model of Umbel 0.10 or earlier. No silo sends them, as each is one example's.

    Three rows describe the maximum: the agreed value, the share of the silos that exceeded it, and that share times the
    mean of their values. Each of them is followed by one that does the same for the negated minimum.
    """

    num_rows = 6

    def compute_scale(self, step: Any, rows: Floats) -> dict[str, Floats]:
        agreed, shares, values = np.split(rows, 3)
        extremes = np.where(shares > 0, values / np.where(shares > 0, shares, 1), agreed)
        # scikit-learn derives the scale from a table of two rows: the maximum and the minimum.
        return dict(vars(clone(step).fit(extremes * [[1], [-1]])))


def statistics_for(step: Any) -> Moments | StoredRange | None:
    """Returns new statistics for a step of a pipeline; None if means cannot give what the step learns."""
    if type(step) is StandardScaler and (step.with_mean or step.with_std):
        return Moments(step.with_std)
    if type(step) in (MinMaxScaler, MaxAbsScaler):
        return StoredRange()
    if type(step) is SimpleImputer and step.strategy == "mean" and isinstance(step.missing_values, float):
        return Moments(variances=False) if np.isnan(step.missing_values) else None
    return None
