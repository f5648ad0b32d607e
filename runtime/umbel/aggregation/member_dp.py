"""The server's part in differential privacy.

For whole members (DP-FedAvg: McMahan 2018, arXiv 1710.06963) it clips each update, adds Gaussian noise to their sum,
and divides by a fixed number. Under DP-SGD the silos add the noise. In both cases no metric is released without noise.
"""

import math
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from fractions import Fraction
from typing import NamedTuple

import numpy as np

from umbel.aggregation.accumulator import Accumulator
from umbel.aggregation.checks import ROUNDING_MARGIN
from umbel.aggregation.metric_total import MetricTotal
from umbel.aggregation.release import (
    BELOW_MIN_COHORT,
    NOT_FINITE,
    UNDECLARED,
    Floors,
    Reducer,
    ReleasedMetrics,
    Releaser,
)
from umbel.aggregation.strategy import Floats, RoundStart
from umbel.job import FederatedJob
from umbel.privacy import counts
from umbel.privacy.noise import NOISE, Noise, Range
from umbel.sdk.metric_kinds.base import to_float
from umbel.tensors.layout import Layout

COUNT_WEIGHT = math.sqrt(3) / 2  # see `NoisedReleaser._estimate_reporters`


def releaser_of(job: FederatedJob, noise: Noise | None = None) -> Releaser:
    """Returns what decides which metrics of a job are published."""
    ranges = {metric.name: metric.range for metric in job.spec.metrics}
    return NoisedReleaser(ranges, floors_of(job), noise) if noise else Releaser(ranges, floors_of(job))


def floors_of(job: FederatedJob) -> Floors:
    return Floors(job.spec.privacy.min_cohort, job.spec.privacy.min_examples)


def explain_unprotected_buffer(model: Layout) -> str:
    """Returns why the server cannot add the noise for a model; empty if it can.

    DP-SGD accepts a model with buffers, because the adapter refuses a training that changes one.
    """
    for region in model.regions:
        if region.trained:
            continue
        name = next(tensor.name for tensor in model.tensors if tensor.offset == region.start and tensor.count)
        remedy = "use GroupNorm instead of BatchNorm, and keep constants out of the model's state"
        return f"{NOISE}: the model's {name!r} is a buffer, which would leave the silos without noise; {remedy}"
    return ""


def deviation(noise: Noise) -> float:
    """Returns the standard deviation of the noise on each component of the sum.

    An update's norm is computed in float32, so a clipped update may be a little longer than the bound.
    """
    return noise.training()[0].noise_multiplier * noise.terms.clip / math.sqrt(ROUNDING_MARGIN)


@dataclass(frozen=True)
class MemberNoise:
    """The `SumNoise` of a job that protects whole members.

    Attributes:
        divisor: The number by which the sum is divided, or 0 for the number of invited members.
    """

    noise: Noise
    divisor: int

    @property
    def clip(self) -> float:
        return self.noise.terms.clip

    def means(self, sums: Accumulator, start: RoundStart) -> NoisedMeans:
        return NoisedMeans(sums, self.noise, self.divisor or start.members, start.round)


def sum_noise(job: FederatedJob, noise: Noise | None) -> MemberNoise | None:
    """Returns the noise that the server adds to the sum of updates; None if there is none, or if the silos add it."""
    if not noise or noise.terms.in_silos:
        return None
    return MemberNoise(noise, job.spec.rounds.updates or 0)


@dataclass(frozen=True)
class NoisedMeans:
    """The mean update with noise. Each call draws new noise, so no part may be read twice."""

    sums: Accumulator
    noise: Noise
    divisor: int
    round: int

    @property
    def layout(self) -> Layout:
        return self.sums.layout

    def mean(self, index: int, start: int, stop: int) -> Floats:
        # The noise is calibrated for the sum. All members have the same weight, so that is the mean times their number.
        total = self.sums.mean(index, start, stop) * self.sums.members
        total = self.noise.add_to(total, deviation(self.noise), "update", self.round, index, start)
        total /= self.divisor
        return total


class _NoisyMetric(NamedTuple):
    """A noisy value, and the standard deviation of its noise."""

    value: float
    deviation: float


class NoisedReleaser(Releaser):
    """A `Releaser` that releases only means with a range, and no count that depends on their values.

    For members the server adds the noise, to a sum with equal weights. Under DP-SGD each silo has added it to its
    counts, so that a value outside the range is clipped only after these are pooled.
    """

    def __init__(self, ranges: Mapping[str, Range], floors: Floors, noise: Noise) -> None:
        super().__init__(ranges, floors)
        self._noise = noise
        self._sigmas = noise.metric_widths(ranges)  # the noise's standard deviation, for each releasable metric
        self._protects_members = noise.terms.unit == "Member"

    def reducer(self) -> Reducer:
        if self._protects_members:
            return _EqualWeights({name: self._ranges[name] for name in self._sigmas})
        return Reducer({name: (-math.inf, math.inf) for metric in self._sigmas for name in counts.names_of(metric)})

    def release(self, phase: str, version: int, reducer: Reducer) -> ReleasedMetrics:
        if isinstance(reducer, _EqualWeights):
            # The budget covers no metric of a training.
            allowed = super().release(phase, version, replace(reducer, sums={}) if phase == "train" else reducer)
            estimates = {name: self._estimate_member_mean(reducer, name, phase, version) for name in allowed.values}
        else:
            proportions = _pool_proportions(self._sigmas, reducer)
            reducer = _replace_counts_by_metrics(proportions, reducer, self._ranges)
            allowed = super().release(phase, version, reducer)
            estimates = {
                name: self._estimate_from_counts(reducer.sums[name], name, value, proportions[name])
                for name, value in allowed.values.items()
            }
        values = {}
        deviations = {}
        for name, estimate in estimates.items():
            if estimate is not None:
                low, high = self._ranges[name]
                values[name] = min(max(estimate.value, low), high)
                deviations[name] = estimate.deviation
        # How many values were not finite or not declared depends on the data, and has no noise.
        withheld = {
            reason: count for reason, count in allowed.withheld.items() if reason not in (NOT_FINITE, UNDECLARED)
        }
        if self._protects_members and len(values) < len(estimates):  # only noisy counts have decided that
            withheld[BELOW_MIN_COHORT] = len(estimates) - len(values)
        lost = () if self._protects_members else tuple(sorted(proportions.keys() - {*values, *allowed.reasons}))
        return ReleasedMetrics(values, allowed.examples, withheld, noise=deviations, lost_in_noise=lost)

    def _estimate_from_counts(
        self, metric: MetricTotal, name: str, value: float, shares: Floats
    ) -> _NoisyMetric | None:
        # Each silo has added its own noise to each count, so the variances add up.
        share_sigma = self._sigmas[name] * math.sqrt(metric.members) / metric.examples
        if counts.is_only_noise(name, shares, share_sigma):
            return None
        low, high = self._ranges[name]
        sigma = (high - low) * counts.deviation_of(name, shares, share_sigma)
        return _NoisyMetric(value, sigma) if math.isfinite(sigma) else None

    def _estimate_member_mean(self, sums: _EqualWeights, name: str, phase: str, version: int) -> _NoisyMetric | None:
        """Returns the noisy mean over the members that have the metric; None if too few seem to have it."""
        sigma = self._sigmas[name]
        total = self._noise.add_to(np.array([float(sums.offsets[name])]), sigma, phase, version, name).item()
        reporters = self._estimate_reporters(sums, name, phase, version)
        if reporters is None:
            return None
        offset = total / reporters.value
        width = math.hypot(sigma, offset * reporters.deviation) / reporters.value
        return _NoisyMetric(sum(self._ranges[name]) / 2 + offset, width)

    def _estimate_reporters(self, sums: _EqualWeights, name: str, phase: str, version: int) -> _NoisyMetric | None:
        """Returns how many members have the metric, from a count with noise; None if they are too few.

        That count costs no budget. The sum's noise covers a member that moves it by the whole range. One that gains or
        loses the metric moves it by half the range at most, which leaves √3/2 of the range for the count.
        """
        low, high = self._ranges[name]
        sigma = self._sigmas[name] / (COUNT_WEIGHT * (high - low)) if high > low else math.inf
        exact = np.array([float(sums.reporters[name])])
        count = self._noise.add_to(exact, sigma, phase, version, name, "reporters").item()
        # With this divisor the mean's noise is 0.29 of its range, like that of a blind guess. A smaller one is useless.
        least_divisor = 3 * sigma
        is_too_few = count < max(least_divisor, self._floors.min_cohort)
        some_lack_it = count < sums.members - 4 * sigma - 0.5
        if is_too_few and some_lack_it:
            return None
        if sums.members <= least_divisor:
            return _NoisyMetric(sums.members, 0.0)
        return _NoisyMetric(max(count, least_divisor), sigma)


def _pool_proportions(metrics: Iterable[str], reducer: Reducer) -> dict[str, Floats]:
    """Returns each metric's pooled noisy counts (see `umbel.privacy.counts`), divided by the number of examples or
    persons. A metric is left out if a silo has sent only some of its counts, or not as plain means."""
    proportions = {}
    for metric in metrics:
        sums = [reducer.sums.get(name, MetricTotal()) for name in counts.names_of(metric)]
        if all(total.members and total.kinds == {""} and total.examples == sums[0].examples for total in sums):
            proportions[metric] = np.array([to_float(total.total / total.examples) for total in sums])
    return proportions


def _replace_counts_by_metrics(
    proportions: Mapping[str, Floats], reducer: Reducer, ranges: Mapping[str, Range]
) -> Reducer:
    """Returns a reducer that has the metrics in place of their counts. Noise can leave a ratio undefined."""
    sums = {}
    for metric in proportions:
        first_count = reducer.sums[counts.names_of(metric)[0]]  # all counts have the same members and examples
        (low, high) = ranges[metric]
        value = low + (high - low) * counts.value_of(metric, proportions[metric])
        if math.isfinite(value):
            sums[metric] = replace(first_count, total=first_count.examples * Fraction(value))
    return replace(reducer, sums=sums)


@dataclass
class _EqualWeights(Reducer):
    """A `Reducer` that also sums each metric with the same weight for every member. One member then moves the sum by
    at most the metric's range, however many examples it has."""

    # For each metric, over the members that have a value: their summed distances from the middle of its range, and
    # their number.
    offsets: dict[str, Fraction] = field(default_factory=lambda: defaultdict(Fraction))
    reporters: Counter[str] = field(default_factory=Counter)

    def add(self, examples: int, values: Mapping[str, float]) -> None:
        """A pooled metric, such as an AUC, counts with its value on the member's own data. A NaN is no value."""
        if examples < 1:
            return
        middles = {name: (low + high) / 2 for name, (low, high) in self.ranges.items()}
        for name, (low, high) in self.ranges.items():
            value = float(values.get(name, math.nan))
            if not math.isnan(value):
                self.offsets[name] += Fraction(min(max(value, low), high)) - Fraction(middles[name])
                self.reporters[name] += 1
        # The thresholds get the same values from every member, so that none of them depends on a member's data.
        super().add(examples, middles)
