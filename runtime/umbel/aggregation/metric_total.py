"""The exact sum of one metric over silos, and what can be computed from it."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from fractions import Fraction

from umbel.common.subgroups import Subgroups
from umbel.sdk.metric_kinds.base import Details, Kind, to_float
from umbel.sdk.metric_kinds.intervals import t_half_width
from umbel.sdk.metric_kinds.numbers import Mean
from umbel.sdk.metric_kinds.registry import find_kind, get_kind
from umbel.sdk.pooled import Pooled


@dataclass
class MetricTotal:
    """The sum for one metric. Nothing is rounded, so it is the same in any order.

    Attributes:
        total: For a plain number, the sum of examples × value.
        infinite: The number of silos whose value was too large for a float, which differs from NaN.
        kinds: The kinds that the silos have sent. That of a plain number is an empty string.
        cells: The sums of a pooled metric.
        squares: The sum of a mean's squared values, or None unless every silo has sent its own.
        variables: How many silos have split the metric by each subgroup variable.
        levels: The metric in each subgroup, by variable and level.
    """

    members: int = 0
    examples: int = 0
    total: Fraction = Fraction()
    clipped: int = 0
    infinite: int = 0
    kinds: set[str] = field(default_factory=set)
    cells: Counter[int] = field(default_factory=Counter)
    squares: Fraction | None = Fraction()
    variables: Counter[str] = field(default_factory=Counter)
    levels: dict[tuple[str, str], MetricTotal] = field(default_factory=dict)

    @property
    def kind(self) -> Kind | None:
        """The kind of a pooled metric on which all silos agree."""
        return find_kind(*self.kinds) if len(self.kinds) == 1 and self.cells else None

    def add_pooled(self, examples: int, value: Pooled, subgroups: Subgroups) -> None:
        kind = get_kind(value.kind)
        sums = kind.to_sums(value.cells)
        size = kind.size(sums)
        self.members += 1
        # The metric may cover only some examples, or many pixels of each. The thresholds get the smaller number.
        self.examples += min(examples, size)
        self.kinds.add(value.kind)
        self.cells.update(sums)
        self._add_squares(value.sum_of_squares() if size <= examples else None)
        for variable, declared in subgroups.items():
            parts = {level: part for level, part in value.subgroups.get(variable, {}).items() if level in declared}
            # If the levels did not add up to the whole, subtracting them would reveal the rest.
            if kind.is_additive and sum(kind.size(part.cells) for part in parts.values()) == size:
                self.variables[variable] += 1
                for level, part in parts.items():
                    level_total = self.levels.setdefault((variable, level), MetricTotal())
                    level_total.add_pooled(min(examples, part.rows or 0), part, {})

    def _add_squares(self, squares: Fraction | None) -> None:
        self.squares = None if squares is None or self.squares is None else self.squares + squares

    def merge_levels(self, variable: str, levels: Iterable[str]) -> MetricTotal:
        """Returns the metric in a row of levels. Its ``members`` are those of the most common level."""
        row = MetricTotal(kinds=self.kinds, squares=None if self.squares is None else Fraction())
        for part in filter(None, (self.levels.get((variable, level)) for level in levels)):
            row.members = max(row.members, part.members)
            row.examples += part.examples
            row.cells.update(part.cells)
            row._add_squares(part.squares)
        return row

    def value(self, low: float, high: float) -> float:
        if kind := self.kind:
            return min(max(kind.value(self.cells), low), high)
        return to_float(self.total / self.examples)  # each silo's value was clipped already

    def details(self, min_count: int, *, at_test_silos: bool = False) -> Details:
        """Returns what is published beside a pooled metric's value: its interval, figures and further statistics."""
        kind = get_kind(*self.kinds)
        details: Details = {}
        # Several labels for one example, such as pixels, are not independent, and one example could fill a cell.
        if kind.size(self.cells) == self.examples:
            if interval := kind.interval(self.cells, min_count):
                details["interval"] = [round(end, 3) + 0.0 for end in interval]
            details |= kind.figures(self.cells, min_count, at_test_silos=at_test_silos)
            if at_test_silos:
                details |= self._compute_t_interval(kind)
                if statistics := kind.statistics(self.cells, min_count):
                    details["statistics"] = statistics
        return details | kind.caveats(self.cells)

    def _compute_t_interval(self, kind: Kind) -> Details:
        """Returns a mean's interval. Its half-width is rounded, so that it does not give the exact sum of squares."""
        if self.squares is None or self.examples < 2:
            return {}
        deviations = to_float(self.squares - Mean.squares_of_mean(self.cells))
        half_width = float(f"{t_half_width(self.examples, deviations):.2g}")
        interval = [kind.value(self.cells) + sign * half_width for sign in (-1, 1)]
        return {"interval": interval} if all(map(math.isfinite, interval)) else {}
