"""Under DP-SGD, any mean with a declared range is released with noise."""

import numpy as np
import pytest

import umbel
from umbel.aggregation.member_dp import NoisedReleaser
from umbel.aggregation.release import Floors
from umbel.core import example_dp
from umbel.frameworks.common.by_example.counting import evaluate_per_example
from umbel.privacy.noise import Noise
from umbel.privacy.terms import NoiseTerms

RANGES = {"error": (1.0, 5.0)}
NOISE = Noise(NoiseTerms("Example", 2.0, 1e-5, 1.0, 0, 1), seed=0)
VALUES = np.append(np.random.default_rng(0).gamma(4, 0.7, 600), [np.nan, np.inf])
CLIENT = """
import numpy as np
import umbel
from sklearn.linear_model import SGDRegressor

x, y = np.zeros((150, 1)), np.arange(150) % 3.0

def evaluate(model, data):
    return {"mse": np.mean((model.predict(data[0]) - data[1]) ** 2)}

app = umbel.sklearn.federate(SGDRegressor, None, evaluate, lambda: ((x, y), (x, y)), features=1, classes=None)
"""


def counted(values, metric=np.mean):
    return evaluate_per_example(lambda rows: {"error": metric(rows) if len(rows) else np.nan}, values, RANGES)


@pytest.mark.parametrize("metric", [np.mean, umbel.metrics.mean])
def test_the_clipped_mean_is_released_with_the_deviation_that_it_has(metric):
    silos = [counted(part, metric) for part in (VALUES[:200], VALUES[200:])]
    releaser, released = NoisedReleaser(RANGES, Floors(1, 1), NOISE), []
    for version in range(300):
        reducer = releaser.reducer()
        for place, found in enumerate(silos):
            reducer.add(found.examples, example_dp.noised(NOISE, RANGES, found.examples, found, version, place))
        released.append(releaser.release("evaluate", version, reducer))
    values = np.array([it.values["error"] for it in released])
    assert values.mean() == pytest.approx(np.nanmean(VALUES.clip(1, 5)), abs=0.005)
    assert values.std() == pytest.approx(np.mean([it.noise["error"] for it in released]), rel=0.15)


@pytest.mark.parametrize("outlier", [1e30, -1e30, np.nan, 3.0])
def test_one_example_moves_the_counts_by_at_most_one(outlier):
    without, with_it = counted(VALUES[:9]), counted(np.append(VALUES[:9], outlier))
    assert np.linalg.norm(10 * with_it["error"].shares - 9 * without["error"].shares) <= 1 + 1e-12


def test_a_pooled_rmse_is_not_passed_off_as_a_mean():
    found = counted(VALUES[:9], lambda rows: umbel.metrics.rmse(rows, 0 * rows))
    assert not found["error"].shares.any()
    assert "no held-out example has a value for error" in found.remarks[0].text


def shuffled_data_of_its_own():
    generator = np.random.default_rng(0)
    return lambda rows: np.mean([batch.mean() for batch in np.array_split(generator.permutation(VALUES[:600]), 7)])


@pytest.mark.parametrize(
    ("metric", "fault"),
    [
        (np.sum, "is not divided"),
        (lambda rows: np.sum(rows) / 10**5, "is not divided"),
        (lambda rows: 2.0, "does not come from"),
        (lambda rows: 2e-5, "does not come from"),
        (shuffled_data_of_its_own(), "does not come from"),
    ],
)
def test_what_is_no_mean_of_the_given_examples_is_refused(metric, fault):
    with pytest.raises(umbel.Unsupported, match=f"the error {fault}"):
        evaluate_per_example(lambda rows: {"error": metric(rows)}, VALUES[:9], RANGES)


def test_a_smoothed_dice_of_zero_is_a_mean():
    found = evaluate_per_example(lambda rows: {"dice": 1e-6 / (len(rows) + 1e-6)}, VALUES[:9], {"dice": (0, 1)})
    assert found["dice"].shares == pytest.approx([0, 1], abs=1e-6)


@pytest.mark.parametrize("masks", [{}, {"secureAggregation": "Quorum"}])
def test_a_job_releases_it(tmp_path, masks):
    (tmp_path / "squared_errors.py").write_text(CLIENT)
    privacy = {"differentialPrivacy": {"unit": "Example", "epsilon": 8, "delta": 1e-5, "clip": 1}, **masks}
    job = umbel.Job("squared_errors:app", rounds=0, privacy=privacy, metrics=[{"name": "mse", "min": 0, "max": 3}])
    (tmp_path / "job.yaml").write_text(job.yaml())
    (last,) = umbel.simulate(tmp_path / "job.yaml", out=tmp_path / "run", quiet=True).history
    assert 0 < last["mse noise"] < 0.02
    assert last["mse"] == pytest.approx(4 / 3, abs=4 * last["mse noise"])
