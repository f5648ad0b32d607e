"""The gain of a model over a baseline: the mean of the silos' differences, with a paired t interval.

A silo's difference is the model's value of a metric less the baseline's, on the same held-out examples. The interval
needs only the sums of the differences and of their squares, so it works under masks. Every silo has the same weight.
"""

import math
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from fractions import Fraction
from typing import Any

from umbel.common.contracts.gain_baselines import BASELINES, name_gain
from umbel.sdk.metric_kinds.intervals import compute_t_quantile

MAX_DIFFERENCE = 1e150  # its square is still a float

Gain = dict[str, Any]  # as it is published; see `umbel.Run.gains`


@dataclass(frozen=True, slots=True)
class GainTotal:
    """The exact sums for one metric and baseline.

    Attributes:
        better: How many silos have improved.
    """

    silos: int = 0
    better: int = 0
    differences: Fraction = Fraction()
    squares: Fraction = Fraction()

    def __add__(self, other: GainTotal) -> GainTotal:
        return GainTotal(
            self.silos + other.silos,
            self.better + other.better,
            self.differences + other.differences,
            self.squares + other.squares,
        )

    def summarize(self, direction: int) -> Gain:
        """Returns the mean with its interval, which needs two silos. A metric without a direction gets no count."""
        mean = self.differences / self.silos
        variance = max(Fraction(), self.squares - self.differences * mean) / (self.silos - 1)
        half_width = compute_t_quantile(self.silos - 1) * math.sqrt(variance / self.silos)
        interval = {"difference": float(mean), "low": float(mean) - half_width, "high": float(mean) + half_width}
        improvements = {"better": self.better, "direction": "Higher" if direction > 0 else "Lower"}
        return {"silos": self.silos, **interval, **(improvements if direction else {})}


def compute_gains(
    metrics: Mapping[str, float],
    baselines: Mapping[str, float],
    ranges: Mapping[str, tuple[float, float]],
    directions: Mapping[str, int],
    draw_factor: Callable[[str], float] | None = None,
) -> dict[str, GainTotal]:
    """Returns what one silo adds to the sums, by the names from `name_gain`.

    The model's value and the baseline's value are both clipped to the metric's range. If either value is missing or not
    finite, the silo has no such gain.

    Args:
        baselines: The baselines' values, by the names from `name_gain`.
        draw_factor: Returns the factor that blurs the gain of a given name; see `Blur`. If None, the gains are exact.
    """
    gains = {}
    for metric in metrics.keys() & ranges.keys():
        low, high = ranges[metric]
        for name in (name_gain(baseline, metric) for baseline in BASELINES):
            baseline = baselines.get(name, math.nan)
            difference = min(max(float(metrics[metric]), low), high) - min(max(baseline, low), high)
            if draw_factor is not None and name in baselines:
                difference *= draw_factor(name)
            if abs(difference) < MAX_DIFFERENCE:
                is_better = difference * directions.get(metric, 0) > 0
                gains[name] = GainTotal(1, int(is_better), Fraction(difference), Fraction(difference) ** 2)
    return gains


def add_gains(totals: dict[str, GainTotal], gains: Mapping[str, GainTotal]) -> None:
    for name, gain in gains.items():
        totals[name] = totals.get(name, GainTotal()) + gain
