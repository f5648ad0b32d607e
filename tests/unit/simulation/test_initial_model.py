"""What a user sees of spec.evaluation.initial."""

import re
from pathlib import Path
from typing import Any

import pytest

import umbel

# The one weight counts the rounds, and the config has the loss of each model.
CLIENT = """
import numpy as np
import umbel
from umbel import metrics

class Scripted(umbel.Client):
    def initial(self, ctx):
        return {"rounds": np.zeros(1)}

    def num_examples(self, ctx):
        return 100

    def fit(self, parameters, ctx):
        return umbel.Update({"rounds": parameters["rounds"] + 1})

    def evaluate(self, parameters, ctx):
        version = round(parameters["rounds"][0])
        loss = ctx.config["losses"][version]
        labels = np.arange(100) % 2
        logits = np.random.default_rng(0).normal((2 * labels - 1) / loss) * version * ctx.config["scale"]
        return umbel.Evaluation(100, {"loss": loss, "auc": metrics.auc(labels, 1 / (1 + np.exp(-logits)))})

app = Scripted()
"""


@pytest.fixture(autouse=True)
def in_job_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "scripted.py").write_text(CLIENT)
    monkeypatch.chdir(tmp_path)


def make_job(losses: list[float], scale: float = 1, **spec: Any) -> umbel.Job:
    spec = {"rounds": len(losses) - 1, "evaluation": {"initial": True}, "metrics": [{"name": "auc"}], **spec}
    return umbel.Job("scripted:app", config={"losses": losses, "scale": scale}, **spec)


def read_report(run: umbel.Run) -> str:
    return " ".join(re.sub("<.*?>", " ", run.report.read_text("utf-8")).split())


def test_the_report_shows_the_model_before_at_its_best_and_at_its_end(capsys: pytest.CaptureFixture[str]) -> None:
    run = umbel.simulate(make_job([1, 4, 2, 3], model={"keep": {"metric": "loss"}}))
    assert run.initial_metrics == {"loss": 1, "auc": 0.5}
    assert [(row["round"], row["loss"]) for row in run.history] == [(1, 4), (2, 2), (3, 3)]
    assert "initial model   loss 1   auc 0.5\nround 1/3" in capsys.readouterr().out
    report = read_report(run)
    assert re.search(r"initial model 1 0.5 best model \(round 2\) 2 \S+ last model \(round 3\) 3 ", report)
    assert re.findall(r"Pooled data: (\w+) model", report) == ["initial", "best", "last"]
    assert "Warning: the last model is far worse than the initial model, whose loss was 1;" in report
    assert "close together" not in report


def test_the_history_is_that_of_the_job_without_it() -> None:
    asking, without = (umbel.simulate(make_job([3, 2, 1], evaluation={"initial": flag})) for flag in (True, False))
    assert asking.history == without.history
    assert (asking.warnings, without.initial_metrics) == ([], {})


def test_a_model_that_has_recovered_leaves_no_warning() -> None:
    assert umbel.simulate(make_job([1, *[3] * 30, 0.5])).warnings == []


def test_a_job_without_rounds_keeps_its_one_row() -> None:
    run = umbel.simulate(make_job([2]))
    assert [row["round"] for row in run.history] == [0]
    assert run.initial_metrics["loss"] == 2


def test_devices_of_a_pool_evaluate_it() -> None:
    job = make_job([2, 1], pool={"name": "phones"}, rounds={"total": 1, "updates": 100}, privacy={"minCohort": 100})
    assert umbel.simulate(job, population=300, dataset="{client}").initial_metrics["loss"] == 2


def test_clients_that_train_alone_begin_with_it_too() -> None:
    runs = umbel.compare(make_job([2, 1]), seeds=1, baselines=["local"], quiet=True).runs
    assert [run.initial_metrics["loss"] for run in runs] == [2, 2]


def test_crowded_scores_of_the_last_model_get_a_notice_and_no_warning() -> None:
    run = umbel.simulate(make_job([2, 1], scale=1e-3))
    assert read_report(run).count("the pooled scores of auc are so close together") == 1
    assert run.warnings == []
