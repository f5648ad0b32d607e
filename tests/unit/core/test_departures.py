"""What a job records and says when it departs from a paper or achieves nothing."""

import contextlib
import io
import json
from pathlib import Path
from typing import Any

import numpy as np
import pytest

import umbel
from umbel.aggregation.departures import EXPLANATIONS
from umbel.cli.main import run as command

CLIENT = """
import numpy as np, umbel

class Scripted(umbel.Client):
    def initial(self, ctx):
        return {"w": np.zeros(1), "mean": umbel.buffer(np.zeros(1))}
    def num_examples(self, ctx):
        return 20
    def training_loss(self, parameters, ctx):
        return ctx.config["loss"]
    def fit(self, parameters, ctx):
        ctx.progress(ctx.config["done"], ctx.config["done"])
        parameters["w"] += ctx.config["step"]
        parameters["mean"][:] = ctx.config["mean"]
        return umbel.Update(parameters)

app = Scripted()
"""
USUAL = {"loss": 1.0, "done": 50, "step": 0.001, "mean": 0.0}
Q = {"name": "q-FedAvg", "parameters": {"q": 5, "clientLearningRate": 0.1}}


def job_file(folder: Path, first: dict[str, Any], config: dict[str, Any] | None = None, **spec: Any) -> Path:
    """``first``: the settings that the first of five silos has for itself."""
    silos = [{"name": f"s{n}", "dataset": "d", "config": {} if n else first} for n in range(5)]
    spec = {"rounds": 3, "evaluation": {"everyRounds": 0}, "privacy": {"allowIndividualRelease": True}, **spec}
    (folder / "client.py").write_text(CLIENT)
    (folder / "job.yaml").write_text(umbel.Job("client:app", config=USUAL | (config or {}), silos=silos, **spec).yaml())
    return folder / "job.yaml"


def simulated(job: Path) -> tuple[str, list[dict[str, int] | None]]:
    """Returns the console's text, and the departures of each round."""
    with contextlib.redirect_stdout(io.StringIO()) as console, contextlib.redirect_stderr(console):
        command(["simulate", str(job), "--out", str(job.parent / "run")])
    lines = (job.parent / "run/server/state/history.jsonl").read_text().splitlines()
    return console.getvalue(), [json.loads(line).get("departures") for line in lines]


@pytest.mark.parametrize(
    ("kind", "first", "strategy", "counts"),
    [
        ("stepCap", {"done": 2}, {"name": "FedNova", "parameters": {"cap": 4}}, [0, 1, 1]),
        ("stepCap", {"done": 2}, "FedNova", [0, 0, 0]),
        ("lossCap", {"loss": 20.0}, Q, [1, 0, 0]),
        ("bufferClip", {"mean": 9.0}, {"name": "MultiKrum", "parameters": {"faulty": 1, "kept": 5}}, [1, 1, 1]),
    ],
)
def test_a_cap_is_counted_in_each_round_and_explained_once(
    tmp_path: Path, kind: str, first: dict[str, Any], strategy: Any, counts: list[int]
) -> None:
    console, departures = simulated(job_file(tmp_path, first, strategy=strategy))
    assert departures == [{kind: count} if count else None for count in counts]
    assert console.count(EXPLANATIONS[kind]) == (1 if any(counts) else 0)


def test_q_fedavg_takes_the_papers_step_with_a_large_q_and_small_losses(tmp_path: Path) -> None:
    """Algorithm 2 of Li et al. for equal silos: the step is L·Δ / (q·(L·Δ)²/F + L)."""
    run = umbel.simulate(job_file(tmp_path, {}, {"loss": 0.05}, strategy=Q, rounds=1), out=tmp_path / "a", quiet=True)
    np.testing.assert_allclose(run.model["w"], 0.01 / (5 * 0.01**2 / 0.05 + 10), rtol=1e-5)


def test_rounding_that_secure_aggregation_cannot_avoid_is_said(tmp_path: Path) -> None:
    job = job_file(tmp_path, {}, {"loss": 0.05}, strategy=Q, privacy={"secureAggregation": "Quorum"})
    console, departures = simulated(job)
    assert departures == [{"rounding": 1}, None, None]  # then the reference loss has adapted
    assert EXPLANATIONS["rounding"] in console


@pytest.mark.parametrize(("config", "unchanged"), [({"step": 0}, True), ({"step": 0, "mean": 1}, False), ({}, False)])
def test_a_job_that_never_changed_the_model_says_so(tmp_path: Path, config: dict[str, Any], unchanged: bool) -> None:
    console, _ = simulated(job_file(tmp_path, {}, config))
    for text in (console, (tmp_path / "run/report.html").read_text()):
        assert ("3 rounds committed, but no silo has changed the model" in text) == unchanged


def test_a_failure_in_round_one_leaves_no_model(tmp_path: Path) -> None:
    console, _ = simulated(job_file(tmp_path, {}, {"step": "not a number"}))
    assert "Failed: TooManyAbandoned" in console
    assert "model.safetensors" not in console
    assert not (tmp_path / "run/model.safetensors").exists()


@pytest.mark.parametrize(
    ("line", "ignored"),
    [
        ("pass", True),
        ("ctx.strategy_parameters['serverLearningRate']", True),
        ("umbel.Proximal(parameters, ctx)", False),
        ("ctx.strategy_parameters['mu']", False),
        ("dict(ctx.strategy_parameters)", False),
        ("ctx.strategy_parameters.copy()", False),
        ("ctx.round == 1 and ctx.strategy_parameters['mu']", False),
    ],
)
def test_a_client_that_never_reads_mu_fails_the_job(tmp_path: Path, line: str, ignored: bool) -> None:
    job = job_file(tmp_path, {}, strategy="FedProx")
    (tmp_path / "client.py").write_text(CLIENT.replace("ctx.progress(", f"{line}; ctx.progress("))
    run = umbel.simulate(job, out=tmp_path / "out", quiet=True)
    assert (run.outcome, run.code) == (("Failed", "StrategyTermIgnored") if ignored else ("Complete", ""))
