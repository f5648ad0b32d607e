"""A trainer's script with differential privacy in a real silo, against the budget that the silo has stored."""

import json
from pathlib import Path
from typing import Any

import pytest
import yaml

from .harness import Run, manifest

pytestmark = [pytest.mark.process, pytest.mark.frameworks]

SCRIPT = """
import os, sys
from pathlib import Path

import torch
from transformers import Trainer, TrainerCallback, TrainingArguments

from umbel import script

orders = Path(sys.argv[1])


class Line(torch.nn.Linear):
    def forward(self, x, labels):
        return {"loss": (super().forward(x) - labels).square().mean()}


class Events(TrainerCallback):
    def on_step_end(self, args, state, control, **_):
        control.should_training_stop |= (orders / f"stop-{state.global_step}").exists()
        if (orders / f"die-{state.global_step}").exists():
            (orders / f"die-{state.global_step}").unlink()
            os._exit(1)


rows = [{"x": x, "labels": x[:1]} for x in torch.randn(60, 2)]
by_steps = {"eval_strategy": "steps", "eval_steps": 2, "save_steps": 2, "load_best_model_at_end": "best" in sys.argv}
arguments = TrainingArguments("out", max_steps=6, learning_rate=0.1, report_to="none", use_cpu=True, **by_steps)
trainer = Trainer(Line(2, 1), arguments, train_dataset=rows, eval_dataset=rows, callbacks=[Events])
script.attach(trainer).train()
"""
NOISE = {"unit": "Example", "epsilon": 8, "delta": 1e-5, "clip": 1, "accounting": "Renyi"}  # its ε grows by round


def make_job(run: Run, orders: list[str], *options: str) -> dict[str, Any]:
    """Returns a job of three rounds with two steps each. Its budget has four trainings and four evaluations."""
    folder = run.job.parent
    (folder / "train.py").write_text(SCRIPT)
    for order in orders:
        (folder / order).touch()
    return manifest(
        ["a"],
        app={"script": "train.py", "args": [str(folder), *options]},
        preflight=True,
        metrics=[{"name": "loss", "min": 0, "max": 10}],
        privacy={"minCohort": 1, "allowSmallCohort": True, "differentialPrivacy": NOISE},
    )


def read_ending(folder: Path) -> tuple[str, str]:
    facts = json.loads((folder / "run.json").read_text())
    return facts["outcome"], facts["reason"].partition(":")[0]


def read_charged(run: Run) -> dict[str, int]:
    (path,) = run.path.rglob("budget.json")
    return json.loads(path.read_text())


def test_an_early_stop_spends_what_its_simulation_says(run: Run, tmp_path: Path) -> None:
    """The stop in step 3 ends the training after round 2, and the closing round takes the place of round 3."""
    job = make_job(run, ["stop-3"], "best")
    run.start(job).complete()
    assert run.committed() == [1, 2, 3]
    assert read_charged(run) == {"trainings": 3, "evaluations": 3}

    simulated = Run(run.processes, tmp_path / "simulated")
    run.job.write_text(yaml.safe_dump(job))
    simulated.process = run.processes.start(["simulate", run.job, "--out", simulated.path], output=simulated.output)
    simulated.complete()
    epsilons = [record["epsilon"] for record in run.history()]
    assert epsilons == [record["epsilon"] for record in simulated.history()]
    assert 0 < epsilons[0] < epsilons[1] < 8


def test_a_round_that_is_lost_is_charged_until_the_budget_is_spent(run: Run) -> None:
    """The script dies in rounds 2 and 3. Only the first of them can be trained again."""
    run.start(make_job(run, ["die-3", "die-5"]))
    assert run.wait(patience=600) == 0, run.said()
    assert read_ending(run.path) == ("Complete", "BudgetSpent")
    assert run.committed() == [1, 2]
    assert read_charged(run) == {"trainings": 4, "evaluations": 2}
    assert run.history()[-1]["epsilon"] <= 8
