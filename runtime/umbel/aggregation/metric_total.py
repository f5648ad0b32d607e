"""The exact sum of one metric over silos, and what can be computed from it."""

import math
from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from fractions import Fraction
from typing import Any

from umbel.common.contracts.subgroup_levels import Subgroups
from umbel.privacy.counts import ACCURACY
from umbel.sdk.metric_kinds.base import Details, MetricKind, to_float
from umbel.sdk.metric_kinds.intervals import wilson
from umbel.sdk.metric_kinds.registry import find_kind, get_kind
from umbel.sdk.pooled import MEAN, Pooled

UNBOUNDED = (-math.inf, math.inf)

# Keys of a metric's details.
OWN_COUNT = "examplesWithValue"
FEWER_EXAMPLES = "fewerExamples"  # in place of a count that is hidden
CAVEATS = ("labels", "omittedLabels", "clipped", "moreValues", "noInterval", OWN_COUNT, FEWER_EXAMPLES)


@dataclass
class MetricTotal:
    """The sum for one metric. Nothing is rounded, so it is the same in any order.

    Attributes:
        total: For a plain number, the sum of examples × value.
        infinite: The number of silos whose value was too large for a float, which differs from NaN.
        kinds: The kinds that the silos have sent. That of a plain number is an empty string.
        cells: The sums of a pooled metric.
        squares: The sum of squares for the interval of a mean or a concordance, or None unless all silos sent it.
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
    def kind(self) -> MetricKind | None:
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

    def details(
        self, min_count: int, *, at_test_silos: bool = False, limits: tuple[float, float] = UNBOUNDED
    ) -> Details:
        """Returns what is published beside a pooled metric's value: its interval, figures and further statistics.

        Args:
            limits: The metric's declared range. At test silos, a value outside it has no details, which would
                contradict the clipped value.
        """
        kind = get_kind(*self.kinds)
        if at_test_silos and not limits[0] <= kind.value(self.cells) <= limits[1]:
            return {"clipped": True}
        details: Details = {}
        # Several labels for one example, such as pixels, are not independent, and one example could fill a cell.
        if kind.size(self.cells) == self.examples:
            if interval := kind.interval(self.cells, min_count):
                details["interval"] = [round(end, 3) + 0.0 for end in interval]
            details |= kind.figures(self.cells, min_count, at_test_silos=at_test_silos)
            if at_test_silos:
                details |= self._estimate_interval(kind, min_count)
                if statistics := kind.statistics(self.cells, min_count):
                    details["statistics"] = statistics
        elif at_test_silos and (kind.has_squares or kind.interval(self.cells, min_count)):
            details["moreValues"] = True
        return details | kind.caveats(self.cells)

    def describe_coverage(self, evaluated: int, *, silos: int, min_count: int) -> Details:
        """Returns the metric's own number of examples if it is below ``evaluated``, such as after missing values.

        It says only that there are fewer if the metric counts pairs, or if the difference would reveal a small count
        or the size of one of the ``silos`` that has no value.
        """
        if self.examples >= evaluated:
            return {}
        reveals_nothing = evaluated - self.examples >= min_count and self.members == silos
        if reveals_nothing and get_kind(*self.kinds).is_additive:
            return {OWN_COUNT: self.examples}
        return {FEWER_EXAMPLES: True}

    def choose_interval(self, name: str, value: float, details: Mapping[str, Any]) -> list[float]:
        """Returns the interval to publish with the value, given its `details`; [] if there is none."""
        if details.get("clipped"):
            return []
        of_kind: list[float] = details.get("interval", [])
        of_share = accuracy_interval(name, value, self.examples)
        # For a share of the examples, Wilson's interval is better than a mean's t interval.
        return (of_share or of_kind) if MEAN in self.kinds else (of_kind or of_share)

    def _estimate_interval(self, kind: MetricKind, min_count: int) -> Details:
        """Returns the interval of a kind that needs the sum of squares, if every silo has sent its own."""
        if self.squares is None:
            return {}
        deviations = to_float(self.squares - kind.squares_of_mean(self.cells))
        return kind.estimate_interval(self.cells, deviations, min_count)


def accuracy_interval(name: str, value: float, examples: int) -> list[float]:
    """Returns Wilson's interval for the metric `accuracy`, which is a share of the examples; [] for any other."""
    if name != ACCURACY or not 0 <= value <= 1:
        return []
    return [round(end, 3) for end in wilson(value * examples, examples)]


def without_figures(details: Mapping[str, Any]) -> Details:
    """Returns the further statistics and the caveats among a metric's details, without its interval and counts."""
    return {key: details[key] for key in ("statistics", *CAVEATS) if key in details}
