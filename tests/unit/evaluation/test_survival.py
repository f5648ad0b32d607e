"""The concordance index of an evaluation job: its interval, the paired difference, and what their sums reveal."""

from collections import defaultdict
from itertools import permutations, product
from pathlib import Path

import numpy as np
import pytest
import yaml
from analyses import lung
from commands import umbel
from lifelines.utils import concordance_index
from manifests import job_manifest

import umbel as api
from umbel import metrics
from umbel.aggregation.metric_total import MetricTotal
from umbel.report.metric_notes import list_caveats
from umbel.report.validation.methods import write_methods
from umbel.sdk.api import Unsuitable
from umbel.sdk.concordance import estimate_concordance
from umbel.sdk.metric_rules import MetricRules

from .releasing import NAMES, make_job, release, split, to_message

# From R 4.5.3 with survival 3.8-12:
#   rows <- na.omit(with(lung, data.frame(time, status, silo = inst %% 4, new = 40 * (ph.ecog - sex) + age, old = age)))
#   fit <- function(risk)
#     concordance(Surv(time, status) ~ risk + strata(silo), cbind(rows, risk), reverse = TRUE, influence = 1)
#   new <- fit(rows$new); old <- fit(rows$old); z <- qnorm(0.975) * c(0, -1, 1)
#   coef(new) + z * sqrt(new$var)
#   coef(old) + z * sqrt(old$var)
#   coef(new) - coef(old) + z * sqrt(sum((new$dfbeta - old$dfbeta)^2))
FROM_R = {
    "new": (0.6506317, 0.5990902, 0.7021731),
    "old": (0.5691934, 0.5167563, 0.6216305),
    "difference": (0.0814383, 0.0252584, 0.1376182),
}
SCRIPT = """
import sys
import numpy as np
from umbel import metrics, script

times, events, new, old = np.loadtxt(sys.argv[1]).T
script.report(
    len(times),
    new=metrics.concordance(times, events, new),
    old=metrics.concordance(times, events, old),
    difference=metrics.concordance(times, events, new, minus=old),
)
"""
with_and_without_masks = pytest.mark.parametrize("masks", ["", "Everyone"])


def read_hospitals() -> list[np.ndarray]:
    """Returns the times, events and two models' risks of four silos, which have 50, 79, 46 and 51 patients."""
    rows = lung().dropna(subset=["inst", "ph.ecog"])
    rows = rows.assign(new=40 * (rows["ph.ecog"] - rows.sex) + rows.age)
    return [own[["time", "status", "new", "age"]].to_numpy(float).T for _, own in rows.groupby(rows.inst % 4)]


def draw_patients(random: np.random.Generator, rows: int) -> tuple[np.ndarray, ...]:
    """Half of them are censored. Times have 20 values, and the two models' risks about 50 and 8."""
    log_hazard = random.normal(size=rows)
    death = np.ceil(random.exponential(13 * np.exp(-log_hazard)))
    end = random.integers(1, 21, rows)
    return np.minimum(death, end), death <= end, log_hazard.round(1), random.normal(log_hazard).round()


PATIENTS = draw_patients(np.random.default_rng(0), 300)


def write_study(script: str = SCRIPT) -> None:
    Path("validate.py").write_text(script)
    np.savetxt("sample.txt", np.transpose(PATIENTS)[:8])
    spec = {
        "app": {"script": "validate.py", "args": ["{data}"], "sample": "sample.txt"},
        "rounds": {"total": 0},
        "privacy": {"secureAggregation": "Everyone"},
        "metrics": [{"name": name} for name in FROM_R],
        "silos": [{"name": name, "dataset": name, "role": "Evaluate"} for name in NAMES[:4]],
    }
    Path("job.yaml").write_text(yaml.safe_dump(job_manifest("study", spec)))
    for name, columns in zip(NAMES, read_hospitals(), strict=False):
        np.savetxt(f"{name}.txt", columns.T)


@pytest.mark.process
def test_a_masked_job_compares_two_survival_models_as_r_does(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    write_study()
    run = api.run("job.yaml", data={name: f"{name}.txt" for name in NAMES[:4]}, out="run")
    found = {row["metric"]: (row["value"], row["low"], row["high"]) for row in run.estimates}
    assert found == {name: pytest.approx(numbers, abs=0.005) for name, numbers in FROM_R.items()}


@pytest.mark.process
def test_minus_with_another_length_fails_on_the_sample(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    write_study(SCRIPT.replace("minus=old", "minus=old[1:]"))
    error = umbel("run", "job.yaml", *(f"--data={name}={name}.txt" for name in NAMES[:4]), "--out=run", fails=True)
    assert "umbel.metrics.concordance: minus has the shape (7,), but the other arguments have (8,)" in error
    assert not list(Path("run").glob("silos/*/client.log"))


@with_and_without_masks
def test_the_limits_are_those_of_r(masks):
    silos = []
    for times, events, new, old in read_hospitals():
        risks = {"new": [new], "old": [old], "difference": [new, old]}
        silos.append((len(times), {name: metrics.concordance(times, events, *risks[name]) for name in risks}))
    found = release(silos, masks=masks)
    for name, numbers in FROM_R.items():
        assert found.estimate(name) == pytest.approx(numbers, abs=0.005), name
    assert "infinitesimal jackknife" in write_methods(found.record, has_masks=False)
    assert list_caveats(found.record) == []


@pytest.mark.parametrize("is_difference", [False, True])
@pytest.mark.parametrize("seed", range(5))
def test_the_variance_follows_from_the_matrix_of_all_pairs(seed, is_difference):
    times, events, risks, other = draw_patients(np.random.default_rng(seed), 10 + 30 * seed)
    comparable = events[:, None] & ((times[:, None] < times) | ((times[:, None] == times) & ~events))
    results = np.heaviside(risks[:, None] - risks, 0.5) - is_difference * np.heaviside(other[:, None] - other, 0.5)
    residuals = comparable * (results - results[comparable].mean())
    rows = min(comparable.any(axis=0).sum(), comparable.any(axis=1).sum())
    variance = np.square(residuals.sum(axis=0) + residuals.sum(axis=1)).sum() * rows / (rows - 1)
    found = estimate_concordance(times, events, risks, other if is_difference else None)
    assert found == pytest.approx((comparable.sum(), results[comparable].sum(), variance))


def test_a_single_event_has_its_deviation_from_chance_as_its_variance():
    """The event has 4 pairs where 2 are expected, and each other row has 1 where 0.5 is."""
    value = metrics.concordance([1, 2, 3, 4, 5], [1, 0, 0, 0, 0], [9, 1, 2, 3, 4])
    assert value.deviations == 2**2 + 4 * 0.5**2


def test_the_intervals_cover_the_truth():
    random = np.random.default_rng(1)
    times, events, *models = draw_patients(random, 30_000)
    new, old = (concordance_index(times, -risks, events) for risks in models)
    covered = []
    for _ in range(400):
        silos = [draw_patients(random, rows) for rows in (60, 100, 140)]
        for columns, truth in ((3, new), (4, new - old)):
            total = MetricTotal()
            for silo in silos:
                total.add_pooled(len(silo[0]), metrics.concordance(*silo[:columns]), {})
            low, high = total.details(11, at_test_silos=True)["interval"]
            covered.append(low <= truth <= high)
    assert np.reshape(covered, (-1, 2)).mean(axis=0) == pytest.approx([0.95, 0.95], abs=0.033)  # three standard errors


def test_the_sum_of_variances_does_not_give_away_a_silos_index():
    """The attacker knows that three silos have 4, 5 and 6 patients without censoring, and tries all their rankings.

    Only totals near the ends of their range leave a single index for the largest silo.
    """

    def list_possible_sums(rows):
        values = (metrics.concordance(range(rows), [1] * rows, risks) for risks in permutations(range(rows)))
        return {(value.cells[3], value.deviations) for value in values}

    cases = np.array(list(product(*map(list_possible_sums, (4, 5, 6)))))
    totals = [tuple(total) for total in cases.sum(axis=1)]
    candidates = defaultdict(set)
    for total, concordant in zip(totals, cases[:, -1, 0], strict=True):
        candidates[total].add(concordant)
    assert np.mean([len(candidates[total]) == 1 for total in totals]) < 0.02
    assert (cases[:, :, 1] % 1 == 0).all(), "a fraction would show each silo's denominator"


@pytest.mark.parametrize(
    ("times", "events", "risks", "reason"),
    [
        ([1] * 19 + [2], [1] * 19 + [0], range(20), "the silos have fewer than 2 comparable pairs per event"),
        (range(20), [1] * 20, range(20), "all pairs of a silo have the same result"),
        (range(20), [1] * 20, [0] * 20, "all pairs of a silo have the same result"),
    ],
)
def test_a_missing_interval_has_a_reason(times, events, risks, reason):
    found = release([(20, {"m": metrics.concordance(times, events, risks)})] * 3)
    assert found.estimate()[1:] == (None, None)
    (note,) = list_caveats(found.record)
    assert note.startswith(f"m has no interval: {reason}")


@pytest.mark.parametrize(("events", "is_published"), [(10, False), (11, True)])
@pytest.mark.parametrize(("columns", "role"), [(3, "Evaluate"), (4, "Evaluate"), (4, "Train")])
def test_few_events_withhold_the_value(events, is_published, columns, role):
    times, _, *risks = PATIENTS
    has_event = np.isin(np.arange(300), 27 * np.arange(events))
    found = release(split(metrics.concordance, times, has_event, *risks[: columns - 2]), role=role)
    assert bool((found.record.external or found.record).pooled) == is_published
    if role == "Evaluate" and not is_published:
        assert "events" in found.warnings["m"]


@with_and_without_masks
def test_silos_without_comparable_pairs_are_named_as_the_cause(masks):
    found = release([(20, {"m": metrics.concordance([1] * 20, [1] * 20, range(20))})] * 3, masks=masks)
    assert "without a comparable pair" in found.warnings["m"]


def test_each_silo_has_its_own_interval():
    """For the largest silo's rows alone, R gives 0.6903030 with the variance 0.0016064."""
    silos = [(len(rows[0]), {"m": metrics.concordance(*rows[:3])}) for rows in read_hospitals()[1:4]]
    own = release(silos, results={"bySilo": True}).record.by_silo["a"]
    assert own.intervals["m"] == pytest.approx(0.6903030 + 1.96 * 0.0016064**0.5 * np.array([-1, 1]), abs=0.002)


@with_and_without_masks
def test_a_client_without_the_variance_removes_the_interval(masks):
    silos = split(metrics.concordance, *PATIENTS[:3])
    value, _, _ = release(silos).estimate()
    silos[0][1]["m"].deviations = None
    found = release(silos, masks=masks)
    assert found.estimate() == (value, None, None)
    assert list_caveats(found.record) == ["m has no interval: a silo's client has sent no variance"]


def test_a_masked_sum_has_the_variance_if_a_silo_lacks_the_metric():
    silos = [*split(metrics.concordance, *PATIENTS[:3]), (20, {"m": metrics.concordance([], [], [])})]
    assert release(silos, masks="Everyone").unmasked.sums["m"].squares > 0


def test_a_training_job_sends_the_four_sums_only():
    sent = to_message(make_job(3, role="Train"), 300, {"m": metrics.concordance(*PATIENTS[:3])})
    assert [field.name for field, _ in sent.pooled["m"].ListFields()] == ["kind", "keys", "values"]


def test_differential_privacy_refuses_a_difference():
    with pytest.raises(Unsuitable, match=r"differentialPrivacy, which rules out .* minus and"):
        MetricRules(has_noise=True).apply(300, {"m": metrics.concordance(*PATIENTS)})
