"""The check that an exact model reveals no small count of its outcomes or events."""

from collections.abc import Mapping
from typing import Any

import numpy as np

from umbel.analytics.leverage.model_check import ABOVE, BELOW, POOLED, ModelCheck
from umbel.analytics.rows import Floats
from umbel.sdk.questions import ProgramError

TWO_VALUES = 1e-9  # the kurtosis exceeds the squared skewness plus 1 by no more than this share


class OutcomeCheck(ModelCheck):
    """A `ModelCheck` that also looks at the left side of the formula."""

    def outcome(self, response: str) -> None:
        """Checks the response. If it has two values, the model publishes counts: those of each outcome at each level,
        and at each value of a column with two values."""
        least = self._min_count
        last = len(self._names) - 1
        if least == 1:
            return
        sums = self._products(POOLED, self._columns)
        binary = _with_two_values(sums)
        if last not in binary:
            rare = self._exposure(POOLED, [0, last], sums["products"][np.ix_([0, last], [0, last])])[0].few is not None
        else:
            rare = _rarer_count(sums, last) < least - 0.5
        if rare:
            fault = f"{response} is the same in all but fewer than {least} rows, which the model would reveal"
            raise ProgramError(f"{fault}; use more rows, or a more frequent outcome")
        for side in (ABOVE, BELOW) if last in binary and len(binary) > 1 else ():
            found, terms = self._exposure(side, [0, *binary[:-1]])
            if found.few is not None:
                fault = f"one outcome of {response} has fewer than {least} rows at a level of {terms}"
                raise ProgramError(f"{fault}, and the model would reveal them; merge levels, or remove the term")

    def events(self, event: str) -> None:
        """Checks the events of a Cox model. The variance of a level's coefficient is close to 1 over its number of
        events if they are few, so it gives that count. It does not give the count of censored rows."""
        if self._min_count == 1:
            return
        binary = _with_two_values(self._products(POOLED, self._columns[:-1]))
        if not binary:
            return
        columns = [0, *binary]
        sums = self._silos.sum("event_products", step=self._index, centres=self._centers, basis=self._columns[columns])
        found, terms = self._exposure(ABOVE, columns, sums["products"])
        if found.few is not None:
            fault = f"one outcome of {event} has fewer than {self._min_count} rows at a level of {terms}"
            raise ProgramError(f"{fault}, and the Cox model would reveal them; merge levels, or remove the term")


def _shape(sums: Mapping[str, Any]) -> tuple[Floats, Floats]:
    """Returns each column's squared skewness and its kurtosis; NaN if it is constant."""
    rows = sums["products"][0, 0]
    mean, second, third, fourth = (
        power / rows for power in (sums["products"][0], np.diag(sums["products"]), *sums["powers"])
    )
    variance = np.where(second > mean**2, second - mean**2, np.nan)
    skewed = third - 3 * mean * second + 2 * mean**3
    tailed = fourth - 4 * mean * third + 6 * mean**2 * second - 3 * mean**4
    return skewed**2 / variance**3, tailed / variance**2


def _with_two_values(sums: Mapping[str, Any]) -> list[int]:
    """Returns the indices of the columns that have only two distinct values.

    The kurtosis is at least the squared skewness plus 1, and equal to that only for two values (Pearson).
    """
    skewness, kurtosis = _shape(sums)
    return [int(column) for column in np.flatnonzero(kurtosis - skewness - 1 <= TWO_VALUES * kurtosis)]


def _rarer_count(sums: Mapping[str, Any], column: int) -> float:
    """Returns how many rows have the rarer of a column's two values."""
    skewness = _shape(sums)[0][column]
    return float(sums["products"][0, 0] * (1 - np.sqrt(skewness / (skewness + 4))) / 2)
