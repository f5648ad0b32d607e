"""Decides whether a row's numbers are a statistic of the rows above it.

A record can equal a median by chance. So each matching column gets a rough probability of such a coincidence, and their
product must be below a limit. The limit is strictest for a row that looks like any other, in the middle of a table.
"""

import math
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

import numpy as np
from numpy.typing import NDArray

LABELS = {
    "sum": r"(sub)?totals?|totale|totaal|sum|(zwischen)?summe|gesamt\w*|ergebnis",
    "mean": r"means?|average|avg|overall|mittelwert|durchschnitt|moyenne|media",
    "median": r"m[eé]dian[aes]?",
    "standard deviation": r"s\.?d|std|st\.? ?d?dev|deviation|stabw|standardabweichung",
    "variance": r"variance|varianz",
    "standard error": r"sem|error|standardfehler",
    "range": r"range|spannweite",
    "quartile": r"[qc]uartil\w*|quantil\w*|per[cz]entil\w*|(1st|3rd) qu|^(q ?[123]|p(25|50|75))$|^(25|50|75) ?%$",
    "interquartile range": r"iqr|interquartil\w*",
    "minimum": r"min|minimum|lowest",
    "maximum": r"max|maximum|highest",
    "count": r"n|count|anzahl",
}
TYPICAL_OF_RECORDS = ("median", "minimum", "maximum", "count")  # these are no evidence without another sign
# These are too rare to be suspected without their name.
ONLY_LABELED = ("variance", "standard error", "range", "quartile", "interquartile range")
QUARTERS = np.array([0.25, 0.5, 0.75])
# The largest chance of a coincidence, in the middle of a table and near its end.
LIMITS = {
    "label and pattern": (0.3, 1.0),
    "label": (1e-2, 0.4),
    "pattern": (1e-4, 2e-2),
    "": (1e-8, 1e-5),
}
MISMATCH = 1e3  # each column that does not match multiplies the chance by this


@dataclass
class SuspectRow:
    """A row that may be a summary. ``labels`` are its texts with a word like `Median` that no row above has.

    It ``breaks_pattern`` if it is the first to lack a value, or a number, in some column.
    """

    number: int
    labels: list[str] = field(default_factory=list)
    breaks_pattern: bool = False
    is_near_end: bool = False

    def limit(self, statistic: str, columns: int) -> float:
        if any(re.search(rf"(?i)\b({LABELS[statistic]})(\b|$)", label) for label in self.labels):
            is_name = statistic in TYPICAL_OF_RECORDS and not (self.is_near_end or self.breaks_pattern)  # like Max
            return (
                1e-4 if is_name else LIMITS["label and pattern" if self.breaks_pattern else "label"][self.is_near_end]
            )
        if statistic in ONLY_LABELED:
            return 0
        if statistic in TYPICAL_OF_RECORDS:
            return 2e-3 if self.breaks_pattern and self.is_near_end and columns > 1 else 0
        return LIMITS["pattern" if self.breaks_pattern else ""][self.is_near_end]


@dataclass(frozen=True)
class ColumnHistory:
    """The statistics of a column's numbers so far.

    Each of the three quartiles lies between ``lowest`` and ``highest``, whose range covers those of the parts that
    were added, by any of the usual definitions.
    """

    count: int = 0
    mean: float = 0.0
    squares: float = 0.0  # of the deviations from the mean
    low: float = math.inf
    high: float = -math.inf
    lowest: tuple[float, ...] = (math.inf,) * 3
    highest: tuple[float, ...] = (-math.inf,) * 3

    def plus(self, numbers: NDArray[Any]) -> ColumnHistory:
        numbers = np.sort(numbers[np.isfinite(numbers)])
        added = len(numbers)
        if not added:
            return self
        count = self.count + added
        shift = numbers.mean() - self.mean
        squares = self.squares + added * (numbers.var() + shift * shift * self.count / count)
        ranks = [(added - 1) * QUARTERS, (added + 1) * QUARTERS - 1]  # of QUARTILE.INC and QUARTILE.EXC
        quartiles = np.interp(ranks, np.arange(added, dtype=np.float64), numbers).tolist()
        lowest = tuple(map(min, self.lowest, *quartiles, strict=True))
        highest = tuple(map(max, self.highest, *quartiles, strict=True))
        low = min(self.low, numbers[0])
        high = max(self.high, numbers[-1])
        return ColumnHistory(
            count=count,
            mean=self.mean + shift * added / count,
            squares=squares,
            low=low,
            high=high,
            lowest=lowest,
            highest=highest,
        )

    def matches(self, value: float, recent: NDArray[Any]) -> Iterator[tuple[str, float]]:
        """Yields each statistic that rounds to ``value``, with the chance that a record has such a value."""
        rounding = _max_rounding_error(value)
        deviation = np.sqrt(self.squares / (self.count - 1))
        ties = np.count_nonzero(np.abs(recent - value) <= rounding) / max(1, int(np.isfinite(recent).sum()))
        chance = min(1.0, rounding / max(deviation, abs(value - self.mean), rounding))
        chance = max(ties, chance if self.low <= value <= self.high else chance / self.count)
        tolerance = min(
            rounding, abs(value) / 50 if value.is_integer() else 1
        )  # a record's 0 or 1 must not pass for a rounded mean
        rounded = [
            ("sum", self.mean * self.count),
            ("mean", self.mean),
            ("median", min(max(value, self.lowest[1]), self.highest[1])),
            ("standard deviation", deviation),
            ("standard deviation", np.sqrt(self.squares / self.count)),
            ("variance", deviation**2),
            ("standard error", deviation / math.sqrt(self.count)),
            ("range", self.high - self.low),
            ("minimum", self.low),
            ("maximum", self.high),
            ("count", self.count),
        ]
        yield from ((name, chance) for name, statistic in rounded if abs(value - statistic) <= tolerance)
        ranges = [("quartile", low, high) for low, high in zip(self.lowest, self.highest, strict=True)]
        ranges.append(("interquartile range", self.lowest[2] - self.highest[0], self.highest[2] - self.lowest[0]))
        for name, low, high in ranges:
            if low - tolerance <= value <= high + tolerance:
                yield name, max(chance, 1 / self.count)


def statistic_in(
    suspect: SuspectRow, row: NDArray[Any], above: NDArray[Any], older: Sequence[ColumnHistory]
) -> tuple[str, list[int]] | None:
    """Returns the statistic that a row holds, and its columns. ``above`` has the recent numbers of each column."""
    found = _statistic_of_run(suspect, row, above, older)
    if found:
        return found
    if suspect.labels or suspect.breaks_pattern:  # a subtotal covers only some rows
        sums = np.nancumsum(above[:, ::-1], axis=1)
        votes = (np.abs(sums - row[:, None]) < 1e-9 * np.abs(row[:, None])).sum(axis=0)
        if votes[1:].any():
            run = above[:, -(int(votes[1:].argmax()) + 2) :]
            return _statistic_of_run(suspect, row, above, [ColumnHistory()] * len(row), run)
    return None


def _statistic_of_run(
    suspect: SuspectRow,
    row: NDArray[Any],
    above: NDArray[Any],
    older: Sequence[ColumnHistory],
    run: NDArray[Any] | None = None,
) -> tuple[str, list[int]] | None:
    chances: dict[str, dict[int, float]] = {name: {} for name in LABELS}
    compared = 0
    for column in np.flatnonzero(np.isfinite(row)).tolist():
        value = float(row[column])
        recent = above[column]
        history = older[column].plus(recent if run is None else run[column])
        if history.count < 2 or history.low == value == history.high or recent[-2] + 2 == recent[-1] + 1 == value:
            continue  # a record can also have the value that all others have, or a running number
        compared += 1
        if history.count >= 5 or suspect.labels or suspect.breaks_pattern:
            for name, chance in history.matches(value, recent):
                chances[name][column] = chance
    for name in LABELS if run is None else ["sum"]:
        # Columns that repeat each other are one piece of evidence.
        found = {above[column, -50:].tobytes(): chance for column, chance in chances[name].items()}
        others = compared - len(chances[name].keys() | (chances["mean"].keys() if name == "sum" else set()))
        chance = math.prod(found.values()) * MISMATCH**others
        chance *= 1 if run is None or suspect.labels else 100  # some run or other often adds up
        limit = suspect.limit(name, len(found))
        columns = [*chances[name]]
        # Columns are not independent: a row is no less likely than its copies above show.
        if len(found) > others and chance < limit and (row[columns] == above[columns].T).all(axis=1).mean() < limit:
            return name, columns
    return None


def _max_rounding_error(shown: float) -> float:
    """Returns how far a number can be from the one that was rounded to it."""
    decimals = len(np.format_float_positional(shown).partition(".")[2])
    return max(0.501 * 10.0**-decimals, 1e-9 * abs(shown))
