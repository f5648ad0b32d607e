"""Simulated pools with maxParticipations: the noise that a device really gets, the dry run, and refusals."""

import json
import math
from collections import Counter
from pathlib import Path

import pytest
from commands import umbel as umbel_command
from manifests import job_manifest, silo_entries
from safetensors.numpy import load_file
from scipy.optimize import brentq
from scipy.stats import norm

import umbel
from umbel.aggregation.member_dp import deviation
from umbel.job import JobError, load, resolve
from umbel.manifest.changes import changed_since, state_settings
from umbel.privacy.noise import Noise
from umbel.privacy.terms import JobTerms, noise_of

EPSILON, DELTA = 2, 1e-5
ROUNDS, UPDATES = 6, 10
CLIENT = """
import numpy as np
import umbel

def note_task(ctx):
    with open(ctx.config["log"], "a") as log:
        print(ctx.silo, file=log)

class Idle(umbel.Client):
    def initial(self, ctx):
        return dict(w=np.zeros(20_000))
    def num_examples(self, ctx):
        return 20
    def fit(self, parameters, ctx):
        note_task(ctx)
        return umbel.Update(parameters)
    def evaluate(self, parameters, ctx):
        note_task(ctx)
        return umbel.Evaluation(20, dict(accuracy=0.5))

app = Idle()
"""


def write_job(folder: Path, bound: int | None, unit: str = "Member", **fields) -> Path:
    budget = {"unit": unit, "epsilon": EPSILON, "delta": DELTA, "clip": 1, "maxParticipations": bound}
    spec = {
        "app": {"client": "idle:app", "config": {"log": str(folder / "tasks.log")}},
        "pool": {"name": "phones", "waiting": 20},
        "rounds": {"total": ROUNDS, "updates": UPDATES},
        "metrics": [{"name": "accuracy", "min": 0, "max": 1}],
        "privacy": {"allowSmallCohort": True, "differentialPrivacy": budget},
        **fields,
    }
    (folder / "idle.py").write_text(CLIENT)
    (folder / "simulation.yaml").write_text("dataset: d-{client}\nclientState: {check: false}")
    (folder / "job.yaml").write_text(json.dumps(job_manifest("job", spec)))
    return folder / "job.yaml"


def most_tasks_of_a_device(folder: Path) -> int:
    return max(Counter((folder / "tasks.log").read_text().split()).values())


def exact_epsilon(multiplier: float, releases: int) -> float:
    """Gaussian releases compose to one, whose δ at each ε has a closed form."""
    mu = math.sqrt(releases) / multiplier
    return brentq(lambda eps: norm.cdf(mu / 2 - eps / mu) - math.exp(eps) * norm.cdf(-mu / 2 - eps / mu) - DELTA, 0, 50)


@pytest.mark.parametrize(("bound", "population"), [(1, 140), (3, 50)])
def test_the_measured_noise_keeps_the_budget_of_the_busiest_device(bound: int, population: int, tmp_path: Path) -> None:
    run = umbel.simulate(write_job(tmp_path, bound), population=population, out=tmp_path / "out", quiet=True)
    records = [json.loads(line) for line in (run.path / "server/state/history.jsonl").read_text().splitlines()]
    assert [record["evaluation"]["silos"] for record in records] == [UPDATES] * ROUNDS
    assert most_tasks_of_a_device(tmp_path) == bound
    # The updates are zero, so the model is the sum of the rounds' noise.
    of_model = load_file(run.path / "model.safetensors")["w"].std() * UPDATES / math.sqrt(ROUNDS)
    of_metric = records[-1]["noise"]["accuracy"] * UPDATES
    for multiplier in (of_model, of_metric):
        assert 0.88 * EPSILON < exact_epsilon(multiplier, bound) < EPSILON
    assert records[-1]["epsilon"] == pytest.approx(EPSILON)


@pytest.mark.frameworks
@pytest.mark.parametrize("bound", [1, 2, 5])
def test_opacus_finds_the_same_epsilon(bound: int, tmp_path: Path) -> None:
    from opacus.accountants import RDPAccountant

    terms = noise_of(resolve(load(write_job(tmp_path, bound))))
    accountant = RDPAccountant()
    for attempts in range(1, bound + 1):
        accountant.step(noise_multiplier=deviation(Noise(terms)), sample_rate=1.0)
        assert 0.99 < accountant.get_epsilon(DELTA) / terms.spent(attempts, 0) <= 1
    assert terms.spent(100, 100) == pytest.approx(EPSILON)


def test_abandoned_attempts_count_and_a_simulation_ends_when_its_devices_run_out(tmp_path: Path) -> None:
    rounds = {"total": ROUNDS, "updates": UPDATES, "quorum": 10, "overSelection": 1, "maxConsecutiveAbandoned": 99}
    job = write_job(tmp_path, 1, rounds=rounds)
    run = umbel.simulate(job, population=120, device={"dropOut": 0.05}, out=tmp_path / "out", quiet=True)
    assert run.reason == "BudgetSpent"
    assert "maxParticipations: a round needs 10 devices" in (run.path / "report.html").read_text()
    assert most_tasks_of_a_device(tmp_path) == 1


def test_a_population_that_is_too_small_is_refused_before_round_1(tmp_path: Path) -> None:
    with pytest.raises(umbel.UmbelError, match=r"maxParticipations: 1 is too low for 119 devices: .* 120 tasks; use 2"):
        umbel.simulate(write_job(tmp_path, 1), population=119, out=tmp_path / "out", quiet=True)
    assert not (tmp_path / "tasks.log").exists()


@pytest.mark.parametrize(
    ("bound", "population", "advice"),
    [
        (1, 1000, "1,000 devices suffice"),
        (1, 1000, "no other maxParticipations needs less noise"),
        (1, 120, "120 devices may not suffice"),
        (3, 1000, "maxParticipations: 1 would lower the noise multiplier to 2.16"),
        (None, 100, "maxParticipations: 2 would lower"),
        (20, 10, "removing maxParticipations would lower"),
    ],
)
def test_a_dry_run_judges_the_population(bound: int | None, population: int, advice: str, tmp_path: Path) -> None:
    assert advice in umbel_command("simulate", write_job(tmp_path, bound), "--dry-run", "--population", population)


@pytest.mark.parametrize(
    ("fields", "blamed"),
    [
        ({"pool": None, "rounds": {}, "silos": silo_entries("abc", "d")}, "silos"),
        ({"unit": "Example"}, "privacy.differentialPrivacy.unit"),
        ({"rounds": {"updates": UPDATES, "mode": "Buffered"}}, "rounds.mode"),
    ],
)
def test_a_bound_that_cannot_work_gets_one_message(fields: dict, blamed: str, tmp_path: Path) -> None:
    with pytest.raises(JobError, match=rf"\Aspec\.{blamed}: .*maxParticipations.*\Z"):
        resolve(load(write_job(tmp_path, 1, **fields)))


def test_only_a_job_with_a_bound_has_it_in_its_terms_and_its_state(tmp_path: Path) -> None:
    bounded = resolve(load(write_job(tmp_path, 2)))
    unbounded = resolve(load(write_job(tmp_path, None)))
    assert "articipations" not in JobTerms.of(unbounded).text + json.dumps(state_settings(unbounded))
    assert JobTerms.from_text(JobTerms.of(bounded).text).noise.bound == 2
    assert changed_since(state_settings(unbounded), bounded) == ["spec.privacy.differentialPrivacy"]


def test_the_initial_evaluation_is_a_participation(tmp_path: Path) -> None:
    job = write_job(tmp_path, 1, rounds={"total": 1, "updates": UPDATES}, evaluation={"initial": True})
    umbel.simulate(job, population=40, out=tmp_path / "out", quiet=True)
    assert len((tmp_path / "tasks.log").read_text().split()) >= 3 * UPDATES
    assert most_tasks_of_a_device(tmp_path) == 1


def test_the_example_learns_at_epsilon_2(tmp_path: Path) -> None:
    example = Path(__file__).parents[3] / "examples/synthetic/private-pool.yaml"
    last = umbel.simulate(example, population=10_000, cohort=100, out=tmp_path / "out", quiet=True).history[-1]
    assert last["epsilon"] == pytest.approx(2)
    assert last["accuracy"] > 0.25, "guessing gives 0.1"


@pytest.mark.parametrize(("population", "warnings"), [(125, 1), (1000, 0)])
def test_a_simulation_warns_of_a_population_without_a_reserve(
    population: int, warnings: int, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    umbel.simulate(write_job(tmp_path, 1), population=population, out=tmp_path / "out")
    assert "".join(capsys.readouterr()).count("devices may not suffice") == warnings
