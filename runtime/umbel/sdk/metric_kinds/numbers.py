"""The kinds of metrics whose cells are four real numbers, with the keys 0 to 3."""

import math
import sys
from abc import abstractmethod
from fractions import Fraction
from typing import Any, NamedTuple

from umbel.sdk.metric_kinds.base import Cells, Details, MetricKind, Sums, are_counts, to_float
from umbel.sdk.metric_kinds.intervals import Interval, Z, round_to_two_digits, t_half_width
from umbel.sdk.metric_kinds.layouts import MaskedLayout

KEYS = range(4)
MAX_NUMBER = 1e150  # its square is still a float
SUM_ROUNDING = 1e-13  # the relative error that a silo's sum of equal floats may have


def _in_order(numbers: Sums) -> list[Any]:
    return [numbers[key] for key in KEYS]


class FourNumbers(MetricKind):
    """The base of these kinds. Each names its numbers in a tuple called ``Fields``."""

    layout = MaskedLayout(exact_numbers=len(KEYS))

    def is_valid(self, cells: Cells) -> bool:
        return cells.keys() == set(KEYS) and all(map(math.isfinite, cells.values())) and self._has_valid_fields(cells)

    @abstractmethod
    def _has_valid_fields(self, cells: Cells) -> bool: ...

    def to_sums(self, cells: Cells) -> Sums:
        return {key: Fraction(number) for key, number in cells.items()}


class Mean(FourNumbers):
    """The mean of values. Its interval needs their squares, which `Pooled` carries beside the cells."""

    pattern = "mean"
    has_squares = True

    class Fields(NamedTuple):
        values: Fraction
        finite_total: Fraction
        plus_infinite: Fraction
        minus_infinite: Fraction

    @classmethod
    def read(cls, sums: Sums) -> Mean.Fields:
        return cls.Fields(*_in_order(sums))

    def _has_valid_fields(self, cells: Cells) -> bool:
        values, _, plus_infinite, minus_infinite = self.read(cells)
        counts = (values, plus_infinite + 1, minus_infinite + 1)
        return plus_infinite + minus_infinite <= values and are_counts(map(float, counts))

    def is_possible(self, sums: Sums) -> bool:
        values, finite_total, plus_infinite, minus_infinite = self.read(sums)
        return values > 0 <= min(plus_infinite, minus_infinite) and abs(finite_total / values) <= sys.float_info.max

    def size(self, sums: Sums) -> int:
        return int(self.read(sums).values)

    def value(self, sums: Sums) -> float:
        values, finite_total, plus_infinite, minus_infinite = self.read(sums)
        return float(finite_total / values) + (math.inf if plus_infinite else 0) - (math.inf if minus_infinite else 0)

    @classmethod
    def squares_of_mean(cls, sums: Sums) -> Fraction:
        """Returns count × mean², by which the sum of squares exceeds the sum of squared deviations."""
        fields = cls.read(sums)
        return Fraction(fields.finite_total) ** 2 / Fraction(fields.values)

    def estimate_interval(self, sums: Sums, deviations: float, min_count: int) -> Details:
        """Returns the t interval. Its half-width is rounded, so that it does not give the exact sum of squares."""
        if self.size(sums) < 2:
            return {}
        half_width = round_to_two_digits(t_half_width(self.size(sums), deviations))
        interval = [self.value(sums) + sign * half_width for sign in (-1, 1)]
        # Equal values say nothing about the uncertainty of their mean.
        has_width = not math.isclose(interval[0], interval[1], rel_tol=SUM_ROUNDING)
        return {"interval": interval} if has_width and all(map(math.isfinite, interval)) else {}


class Perplexity(Mean):
    """The exponential of the tokens' mean loss. Its cells are those of that mean."""

    pattern = "perplexity"
    has_squares = False
    allows_noise = False

    def value(self, sums: Sums) -> float:
        try:
            return math.exp(super().value(sums))
        except OverflowError:
            return math.inf


class RatioOfSums(FourNumbers):
    """The sum of numerators over the sum of denominators, such as a word error rate.

    A row whose denominator is 0 adds its numerator, but hides no other row. So the thresholds count the filled rows.
    """

    pattern = "ratio"
    allows_noise = False

    class Fields(NamedTuple):
        filled_rows: Fraction  # whose denominator is not 0
        empty_rows: Fraction
        numerator: Fraction
        denominator: Fraction

    def read(self, sums: Sums) -> RatioOfSums.Fields:
        return self.Fields(*_in_order(sums))

    def _has_valid_fields(self, cells: Cells) -> bool:
        filled, empty, _, _ = self.read(cells)
        return are_counts(map(float, (filled + 1, empty + 1))) and self.is_possible(cells)

    def is_possible(self, sums: Sums) -> bool:
        filled, empty, _, denominator = self.read(sums)
        return min(filled, empty, denominator) >= 0 < filled + empty and bool(filled) == bool(denominator)

    def size(self, sums: Sums) -> int:
        fields = self.read(sums)
        return int(fields.filled_rows + fields.empty_rows)

    def value(self, sums: Sums) -> float:
        fields = self.read(sums)
        return to_float(fields.numerator / fields.denominator) if fields.denominator else math.nan

    def has_few_values(self, sums: Sums, min_count: int) -> bool:
        return 0 < self.read(sums).filled_rows < min_count

    def is_publishable(self, sums: Sums, min_count: int) -> bool:
        return self.read(sums).filled_rows >= min_count

    def fills_subgroup(self, sums: Sums, min_count: int) -> bool:
        return self.is_publishable(sums, min_count) and super().fills_subgroup(sums, min_count)


class SquaredErrors(FourNumbers):
    """The base of RMSE and R².

    A silo sends its targets' mean and their squared deviations, which lose no digits as floats. The sums have the
    targets' total and their squares in these two places.
    """

    class Fields(NamedTuple):
        values: Fraction
        squared_errors: Fraction
        target_total: Fraction
        target_squares: Fraction

        @property
        def deviations(self) -> Fraction:
            return self.target_squares - self.target_total**2 / self.values

    def read(self, sums: Sums) -> SquaredErrors.Fields:
        return self.Fields(*_in_order(sums))

    def _has_valid_fields(self, cells: Cells) -> bool:
        values, squared_errors, _, deviations = _in_order(cells)
        is_bounded = all(abs(number) < MAX_NUMBER for number in cells.values())
        return is_bounded and min(squared_errors, deviations) >= 0 and are_counts([values])

    def is_possible(self, sums: Sums) -> bool:
        fields = self.read(sums)
        return fields.values > 0 <= fields.squared_errors

    def to_sums(self, cells: Cells) -> Sums:
        values, squared_errors, mean, deviations = map(Fraction, _in_order(cells))
        return dict(enumerate(self.Fields(values, squared_errors, values * mean, deviations + values * mean**2)))

    def to_cells(self, sums: Sums) -> Cells:
        fields = self.read(sums)
        numbers = (fields.values, fields.squared_errors, fields.target_total / fields.values, fields.deviations)
        return dict(enumerate(map(float, numbers)))

    def size(self, sums: Sums) -> int:
        return int(self.read(sums).values)


class Rmse(SquaredErrors):
    """The root of the mean squared error."""

    pattern = "rmse"

    def value(self, sums: Sums) -> float:
        fields = self.read(sums)
        return math.sqrt(to_float(fields.squared_errors / fields.values))


class R2(SquaredErrors):
    """The coefficient of determination."""

    pattern = "r2"

    def value(self, sums: Sums) -> float:
        fields = self.read(sums)
        deviations = to_float(fields.deviations)
        return 1 - to_float(fields.squared_errors) / deviations if deviations else math.nan


class Concordance(FourNumbers):
    """Harrell's concordance index, over the pairs within each silo.

    A silo's squared deviations are the variance of its concordant pairs, around its own index. Deviations from the
    pooled index would need a sum that weights each silo's concordant pairs by its size. Together with their plain sum,
    that can be solved for one silo's index.
    """

    pattern = "concordance"
    has_classes = True
    has_squares = True
    is_additive = False
    is_rank_statistic = True
    lowest = 0  # of the value
    MIN_PAIRS_PER_EVENT = 2

    class Fields(NamedTuple):
        rows: Fraction
        events: Fraction
        comparable_pairs: Fraction
        concordant_pairs: Fraction

    def read(self, sums: Sums) -> Concordance.Fields:
        return self.Fields(*_in_order(sums))

    def _has_valid_fields(self, cells: Cells) -> bool:
        rows, events, comparable, _ = self.read(cells)
        return self.is_possible(cells) and are_counts(map(float, (rows, events, comparable)))

    def is_possible(self, sums: Sums) -> bool:
        rows, events, comparable, concordant = self.read(sums)
        return 0 < events <= rows and 0 < comparable <= rows * events and self.lowest <= concordant / comparable <= 1

    def size(self, sums: Sums) -> int:
        return int(self.read(sums).rows)

    def value(self, sums: Sums) -> float:
        fields = self.read(sums)
        return float(fields.concordant_pairs / fields.comparable_pairs)

    def estimate_interval(self, sums: Sums, deviations: float, min_count: int) -> Details:
        _, events, comparable, concordant = self.read(sums)
        if events < (min_events := max(min_count, 2)):
            return {"noInterval": f"there are fewer than {min_events} events"}
        if comparable < self.MIN_PAIRS_PER_EVENT * events:
            return {"noInterval": f"the silos have fewer than {self.MIN_PAIRS_PER_EVENT} comparable pairs per event"}
        if deviations <= 0:
            return {"noInterval": "all pairs of a silo have the same result, so there is no variance to estimate"}
        value = float(concordant / comparable)
        half_width = Z * math.sqrt(deviations) / float(comparable)
        ends = max(self.lowest, value - half_width), min(1, value + half_width)
        return {"interval": [round(end, 3) + 0.0 for end in ends]}

    def has_rare_class(self, sums: Sums, min_count: int) -> bool:
        return self.read(sums).events < min_count


class ConcordanceDifference(Concordance):
    """The difference between two models' indices. Its concordant pairs are those of the first less the second's."""

    pattern = "concordance:difference"
    allows_noise = False
    omits_silos = True
    lowest = -1

    def value(self, sums: Sums) -> float:
        return round(super().value(sums), 3) + 0.0

    def is_publishable(self, sums: Sums, min_count: int) -> bool:
        return not self.has_rare_class(sums, min_count)


class StratifiedAuc(FourNumbers):
    """The mean of the silos' own AUCs, or of their differences between two scores, weighted by their positives."""

    pattern = "stratified_auc(:difference)?"
    has_classes = True
    is_additive = False
    is_rank_statistic = True
    allows_noise = False
    omits_silos = True

    class Fields(NamedTuple):
        positives: Fraction
        negatives: Fraction
        weighted_value: Fraction  # positives × value
        weighted_variance: Fraction  # positives² × DeLong's variance

    def __init__(self, difference: str | None) -> None:
        self.is_difference = bool(difference)

    @staticmethod
    def make_cells(*, positives: int, negatives: int, value: float, variance: float) -> Cells:
        """Rounds a silo's numbers to common grids. Otherwise each silo's denominator would show in the exact sums."""
        weighted_value = round(32 * positives * value) / 32
        weighted_variance = math.ceil(1024 * positives**2 * variance) / 1024
        return dict(enumerate((float(positives), float(negatives), weighted_value, weighted_variance)))

    def read(self, sums: Sums) -> StratifiedAuc.Fields:
        return self.Fields(*_in_order(sums))

    def _has_valid_fields(self, cells: Cells) -> bool:
        fields = self.read(cells)
        return are_counts(map(float, (fields.positives, fields.negatives))) and self.is_possible(cells)

    def is_possible(self, sums: Sums) -> bool:
        positives, negatives, value, variance = self.read(sums)
        lowest = -positives if self.is_difference else 0
        return min(positives, negatives) >= 2 and lowest <= value <= positives and 0 <= variance <= 3 * positives**2

    def size(self, sums: Sums) -> int:
        fields = self.read(sums)
        return int(fields.positives + fields.negatives)

    def value(self, sums: Sums) -> float:
        fields = self.read(sums)
        return float(round(fields.weighted_value / fields.positives, 3))

    def interval(self, sums: Sums, min_count: int) -> Interval | None:
        fields = self.read(sums)
        value = float(fields.weighted_value / fields.positives)
        half_width = Z * math.sqrt(fields.weighted_variance / fields.positives**2)
        if self.is_difference:
            return max(-1.0, value - half_width), min(1.0, value + half_width)
        if not 0 < value < 1:
            return None
        logit = math.log(value / (1 - value))
        half_width /= value * (1 - value)
        return (1 + math.tanh((logit - half_width) / 2)) / 2, (1 + math.tanh((logit + half_width) / 2)) / 2

    def has_rare_class(self, sums: Sums, min_count: int) -> bool:
        fields = self.read(sums)
        return min(fields.positives, fields.negatives) < min_count

    def is_publishable(self, sums: Sums, min_count: int) -> bool:
        return not self.has_rare_class(sums, min_count)
