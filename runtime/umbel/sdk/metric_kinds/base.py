"""The interface of a kind of pooled metric."""

import math
from abc import ABC, abstractmethod
from collections.abc import Iterable, Mapping
from fractions import Fraction
from typing import Any, ClassVar

import numpy as np
from numpy.typing import NDArray

from umbel.sdk.metric_kinds.intervals import Interval
from umbel.sdk.metric_kinds.layouts import MaskedLayout

Cells = Mapping[int, float]  # what one silo sends
Sums = Mapping[int, Any]  # integers and fractions, which are added without rounding
Floats = NDArray[np.float64]
Details = dict[str, Any]  # JSON for the round's record


class MetricKind(ABC):
    """One kind of metric, such as ``f1:macro``. In all methods, ``min_count`` is spec.privacy.minExamples.

    Attributes:
        pattern: A regular expression for the names of this class's kinds. Its groups are the constructor's arguments.
        has_classes: Whether the value and its interval reveal how many examples a class has.
        has_squares: Whether its interval needs a sum of squares, which silos send beside the cells in evaluation jobs.
        is_additive: Whether the sums of two batches add up to those of their union. Counts of pairs do not.
        is_rank_statistic: Whether the value depends on how the examples rank. All of its digits could reveal the
            outcomes within a small group, so test silos publish three decimals.
        allows_noise: Whether a job with differential privacy accepts the metric.
        omits_silos: Whether ordinary silos can lack a value, so that results always state how many do.
        family: Metrics of one family follow from each other, so they are withheld together.
    """

    pattern: ClassVar[str]
    layout: MaskedLayout
    has_classes = False
    has_squares = False
    is_additive = True
    is_rank_statistic = False
    allows_noise = True
    omits_silos = False
    family = ""

    @abstractmethod
    def is_valid(self, cells: Cells) -> bool:
        """Whether one silo's data can give these cells."""

    def is_possible(self, sums: Sums) -> bool:
        """Whether data can give these sums. Under secure aggregation the server sees no silo's cells to check."""
        return True

    def to_sums(self, cells: Cells) -> Sums:
        """Returns what one silo adds to the sums."""
        return {key: int(count) for key, count in cells.items()}

    def to_cells(self, sums: Sums) -> Cells:
        """Returns the cells of a silo whose batches add up to these sums."""
        return {key: float(number) for key, number in sums.items()}

    def size(self, sums: Sums) -> int:
        """Returns the number of labels or values behind the sums."""
        return int(sum(sums.values()))

    @abstractmethod
    def value(self, sums: Sums) -> float:
        """Returns the metric, or NaN where it is undefined, such as the AUC of one class."""

    def interval(self, sums: Sums, min_count: int) -> Interval | None:
        """Returns the 95 % confidence interval, or None if there is none or it would reveal a small count."""
        return None

    @classmethod
    def squares_of_mean(cls, sums: Sums) -> Fraction:
        """Returns what a silo adds to its squared deviations, so that those from the pooled value follow."""
        return Fraction()

    def estimate_interval(self, sums: Sums, deviations: float, min_count: int) -> Details:
        """Returns the ``interval`` that the squared deviations give, or the reason why there is ``noInterval``."""
        return {}

    def figures(self, sums: Sums, min_count: int, *, at_test_silos: bool) -> Details:
        """Returns the counts for the report's figures. None of them lies between 0 and ``min_count``."""
        return {}

    def statistics(self, sums: Sums, min_count: int) -> Details:
        """Returns the further estimates that test silos publish, by name."""
        return {}

    def caveats(self, sums: Sums) -> Details:
        """Returns what a reader of the value has to know."""
        return {}

    def has_rare_class(self, sums: Sums, min_count: int) -> bool:
        """Whether a class occurs, but has too few examples for an interval or for a test silo's value."""
        return False

    def has_few_values(self, sums: Sums, min_count: int) -> bool:
        """Whether the value rests on some examples, but on too few, even if its `size` is large enough."""
        return False

    def count_by_score(self, sums: Sums) -> list[int]:
        """Returns how many examples have each distinct score, if the kind has one score per example; otherwise []."""
        return []

    def is_publishable(self, sums: Sums, min_count: int) -> bool:
        """Whether the value passes the thresholds that this kind adds to those of all metrics."""
        return True

    def fills_subgroup(self, sums: Sums, min_count: int) -> bool:
        """Whether the classes are large enough for a row of results by subgroup."""
        return not self.has_rare_class(sums, min_count) and math.isfinite(self.value(sums))


def are_counts(numbers: Iterable[float]) -> bool:
    """Whether all numbers are positive integers that a float holds exactly."""
    return all(1 <= number < 2**53 and number == int(number) for number in numbers)


def to_float(number: Fraction) -> float:
    """Returns the nearest float, or an infinity. Exact sums of values that are all finite can exceed every float."""
    try:
        return float(number)
    except OverflowError:
        return math.inf if number > 0 else -math.inf
