"""Differential privacy for members: clipping and noise at the server, and a budget that every attempt is charged to."""

import json
import math
from pathlib import Path

import numpy as np
import pytest
from commands import umbel as umbel_command
from reference.cases import Case
from reference.deployment import Deployment
from safetensors.numpy import load_file

import umbel
from umbel.aggregation.strategy import StrategyError
from umbel.privacy.rdp_accountant import gaussian_epsilon

SIZE, CLIENTS = 20_000, 10
CLIENT = f"""
import numpy as np
import umbel

class Unequal(umbel.Client):
    def initial(self, ctx):
        buffers = dict(mean=umbel.buffer(np.zeros(1))) if ctx.config.get("buffer") else dict()
        return dict(w=np.zeros({SIZE}), **buffers)
    def num_examples(self, ctx):
        return 20 + 100 * int(ctx.silo[1:])
    def fit(self, parameters, ctx):
        parameters["w"][0] += 500.0 if ctx.silo == "s0" else 0.5
        return umbel.Update(parameters, dict(loss=1.0, accuracy=0.5))
    def evaluate(self, parameters, ctx):
        return umbel.Evaluation(self.num_examples(ctx), dict(loss=1.0, accuracy=float(ctx.silo == "s9")))

app = Unequal()
"""


def job(folder: Path, epsilon: float, rounds: int = 1, **spec) -> Path:
    (folder / "unequal.py").write_text(CLIENT)
    budget = {"unit": "Member", "epsilon": epsilon, "delta": 1e-6, "clip": 2.0}
    spec = {
        "app": {"client": "unequal:app", "config": spec.pop("config", {})},
        "rounds": {"total": rounds},
        "metrics": [{"name": "accuracy", "min": 0, "max": 1}],
        "privacy": {"differentialPrivacy": budget},
        "silos": [{"name": f"s{n}", "dataset": "d"} for n in range(CLIENTS)],
        **spec,
    }
    manifest = {"apiVersion": "umbel.dev/v1alpha1", "kind": "FederatedJob", "metadata": {"name": "job"}, "spec": spec}
    (folder / "job.yaml").write_text(json.dumps(manifest))
    return folder / "job.yaml"


def history(run: umbel.Run) -> list[dict]:
    return [json.loads(line) for line in (run.path / "server/state/history.jsonl").read_text().splitlines()]


def test_updates_are_clipped_and_weigh_the_same_and_only_noised_metrics_leave(tmp_path: Path) -> None:
    run = umbel.simulate(job(tmp_path, 1000), out=tmp_path / "out", quiet=True)
    weights, (record,) = load_file(run.path / "model.safetensors")["w"], history(run)
    # The clients change only the first weight, so the others are pure noise. One update is clipped from 500 to 2.
    assert weights[0] == pytest.approx((2.0 + 9 * 0.5) / CLIENTS, abs=5 * weights[1:].std())
    assert weights[1:].std() < 0.01
    assert record["train"] == record["clipped"] == {}
    assert list(record["evaluate"]) == ["accuracy"]
    assert 0 < abs(record["evaluate"]["accuracy"] - 0.1) < 5 * record["noise"]["accuracy"] < 0.08
    assert record["updateNorm"] == pytest.approx(np.linalg.norm(weights))


def test_the_noise_in_the_model_gives_the_epsilon_that_is_reported(tmp_path: Path) -> None:
    """The multiplier is measured on the model, and accounted for by the bound that the golden values check."""
    run = umbel.simulate(job(tmp_path, 2.0, rounds=10), out=tmp_path / "out", quiet=True)
    records = history(run)
    multiplier = load_file(run.path / "model.safetensors")["w"][1:].std() / math.sqrt(10) * CLIENTS / 2.0
    of_metrics = records[-1]["noise"]["accuracy"] * CLIENTS
    measured = gaussian_epsilon(10 / multiplier**2 + 10 / of_metrics**2, 1e-6)
    assert records[-1]["epsilon"] == pytest.approx(measured, rel=0.02)
    assert records[0]["epsilon"] < 0.8 < 1.85 < records[-1]["epsilon"] < 2.0
    report = (run.path / "report.html").read_text()
    assert "privacy budget spent" in report
    assert "NOT private" in report


def test_a_dry_run_shows_the_noise(tmp_path: Path) -> None:
    said = umbel_command("run", "--dry-run", str(job(tmp_path, 2.0, rounds=10)))
    assert "noise multiplier 8.37" in said
    assert "loss is not released" in said


def test_buffers_are_refused_before_the_first_round(tmp_path: Path) -> None:
    with pytest.raises(umbel.UmbelError, match=r"differentialPrivacy: the model's 'mean' is a buffer"):
        umbel.simulate(job(tmp_path, 2.0, config={"buffer": True}), out=tmp_path / "out", quiet=True)


class Private(Case):
    def manifest(self):
        manifest = super().manifest()
        manifest["spec"]["privacy"]["differentialPrivacy"] = {"unit": "Member", "epsilon": 8, "delta": 1e-6, "clip": 1}
        return manifest


def test_a_real_server_draws_other_noise_in_each_run(tmp_path: Path) -> None:
    runs = [Deployment(Private(), tmp_path / name) for name in "ab"]
    for played in runs:
        played.run()
    one, other = (it.layout.views(it.broadcasts[1])["w"] - it.layout.views(it.broadcasts[0])["w"] for it in runs)
    assert abs(np.corrcoef(one, other)[0, 1]) < 0.25


@pytest.mark.parametrize("event", ["abandoned attempt", "full disk", "server restart before the checkpoint"])
def test_a_repeated_attempt_is_charged(event: str, tmp_path: Path) -> None:
    plain, repeated = Deployment(Private(), tmp_path / "plain"), Deployment(Private(event=event), tmp_path / "repeated")
    plain.run()
    repeated.run()
    assert plain.board.rounds[-1]["epsilon"] < 7.5 < repeated.board.rounds[-1]["epsilon"] == pytest.approx(8)


def test_a_job_whose_budget_is_spent_ends_with_its_last_model(tmp_path: Path) -> None:
    class Unlucky(Deployment):
        async def checkpoint(self, round_: int, state) -> bool:
            failures = sum(it["outcome"] == "Abandoned" for it in self.board.rounds)
            return (round_ != 2 or failures == 2) and await super().checkpoint(round_, state)

    (played := Unlucky(Private(), tmp_path)).run()
    assert (played.end.outcome, played.end.reason) == ("Complete", "BudgetSpent")
    assert len(played.rounds) == 3
    assert played.core.engine.view(0).epsilon == pytest.approx(8)


def test_an_algorithm_with_a_half_in_the_silo_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(Path(__file__).parents[3] / "examples/custom-algorithm")
    with pytest.raises(StrategyError, match=r"spec\.strategy\.name: .* spec\.privacy\.differentialPrivacy"):
        Deployment(Private("FedDyn", noise="Member"), tmp_path)


def test_a_job_that_only_evaluates_spends_its_budget_on_that(tmp_path: Path) -> None:
    assert "nothing is trained" in umbel_command("run", "--dry-run", job(tmp_path, 2.0, rounds=0))
    (record,) = history(umbel.simulate(tmp_path / "job.yaml", out=tmp_path / "out", quiet=True))
    multiplier = record["noise"]["accuracy"] * CLIENTS
    assert record["epsilon"] == pytest.approx(gaussian_epsilon(multiplier**-2, 1e-6))


def test_a_simulation_whose_trainings_are_spent_has_the_metrics_of_its_last_model(tmp_path: Path) -> None:
    manifest = job(tmp_path, 1000, rounds=2, evaluation={"everyRounds": 2})
    refused_in_round_2 = CLIENT.replace("else 0.5", "else 0.5 if ctx.round == 1 else 1e30")
    (tmp_path / "unequal.py").write_text(refused_in_round_2)
    run = umbel.simulate(manifest, out=tmp_path / "out", quiet=True)
    last = history(run)[-1]
    assert (run.reason, last["round"]) == ("BudgetSpent", 1)
    assert last["evaluate"]["accuracy"] == pytest.approx(0.1, abs=0.08)
    record = json.loads((run.path / "model.record.json").read_text())
    assert (record["rounds"]["fullUpdates"], record["metrics"]["evaluate"]) == (CLIENTS, last["evaluate"])
    assert (record["privacy"]["epsilon"], record["metricNoise"]) == (last["epsilon"], last["noise"])
    report = (run.path / "report.html").read_text()
    assert "exhausted after 1 " in report
    assert f"last model</dt><dd>{last['evaluate']['accuracy']:.4g} ± {last['noise']['accuracy']:.2g}" in report
    rounds = [(row["round"], row["full"]) for row in run.history if row["committed"]]
    assert rounds == [(1, CLIENTS)]


def test_the_console_says_that_a_metric_is_withheld_because_no_member_has_it(tmp_path: Path, capsys) -> None:
    manifest = job(tmp_path, 1000, metrics=[{"name": "acuracy", "min": 0, "max": 1, "mean": True}])
    umbel.simulate(manifest, out=tmp_path / "out")
    assert "stand out from the noise" in "".join(capsys.readouterr())
