"""What a noisy sum could reveal beside its value: its last digits, and how many members are in it."""

import itertools
import math

import numpy as np
import pytest

from umbel.aggregation.member_dp import NoisedReleaser
from umbel.aggregation.release import Floors, ReleasedMetrics
from umbel.core.example_dp import noised
from umbel.privacy.noise import Noise
from umbel.privacy.terms import NoiseTerms
from umbel.sdk.bounded_counts import BoundedCounts

RANGES = {"score": (2.0, 6.0)}


@pytest.mark.parametrize("true_positives", [0, 1])
def test_a_noisy_count_has_no_digits_that_show_a_zero(true_positives: int) -> None:
    noise = Noise(NoiseTerms("Example", 1.0, 1e-5, clip=1.0, rounds=10, evaluations=1))
    recall = {"recall": BoundedCounts.from_shares("recall", np.array([true_positives, 5]) / 1000)}
    sent = np.array([noised(noise, {"recall": (0, 1)}, 1000, recall)["recall#0"] for _ in range(300)])
    assert not np.fmod(sent, 2.0**-24).any()
    assert len(set(sent)) > 250


def release(values: list[float | None], seed: int = 0) -> ReleasedMetrics:
    releaser = NoisedReleaser(RANGES, Floors(3, 1), Noise(NoiseTerms("Member", 4.0, 1e-6, 1.0, 0, 1), seed))
    reducer = releaser.reducer()
    for value in values:
        reducer.add(10, {} if value is None else {"score": value})
    return releaser.release("evaluate", 0, reducer)


@pytest.mark.parametrize("no_value", [None, math.nan])
@pytest.mark.parametrize("lacking", [0, 4, 60])
def test_a_metric_is_the_mean_of_the_members_that_have_it_with_its_deviation(lacking: int, no_value) -> None:
    results = [release([5.5] * (120 - lacking) + [no_value] * lacking, seed) for seed in range(200)]
    values = np.array([result.values["score"] for result in results])
    assert values.mean() == pytest.approx(5.5, abs=4 * values.std() / math.sqrt(len(values)))
    assert values.std() == pytest.approx(np.mean([result.noise["score"] for result in results]), rel=0.15)


@pytest.mark.parametrize("members", [3, 5, 7, 10, 14])
def test_the_deviation_covers_the_error_also_where_the_count_is_mostly_noise(members: int) -> None:
    for reporters in (1, members // 2, members):
        results = [release([6.0] * reporters + [None] * (members - reporters), seed) for seed in range(100)]
        errors = [(6 - result.values["score"]) / result.noise["score"] for result in results if result.values]
        assert sum(error > 3 for error in errors) <= 1
    assert all(result.values for result in results), "a metric that every member has is not withheld"


def test_a_metric_that_no_member_has_is_withheld_and_counted() -> None:
    released = release([None, math.nan] * 30)
    assert (released.values, released.withheld) == ({}, {"below_min_cohort": 1})


def test_the_sum_and_the_count_together_cost_what_the_sum_alone_is_charged(monkeypatch) -> None:
    """A Gaussian mechanism's cost is the distance between two neighbors' sums, in standard deviations."""
    scaled = []
    monkeypatch.setattr(Noise, "add_to", lambda _, sums, deviation, *__: scaled.append(sums[0] / deviation) or sums)
    for value in (2.0, 6.0, None, math.nan, 1e300):
        release([3.0, 3.0, 3.0, value])
    points = np.reshape(scaled, (5, 2))
    distances = [math.dist(*pair) for pair in itertools.combinations(points, 2)]
    assert max(distances) == pytest.approx(points[1, 0] - points[0, 0])
