"""Scripts that call only `report`, and clients that define only `evaluate`, in simulations."""

import json
from pathlib import Path

import numpy as np
import pytest
import yaml
from commands import umbel
from manifests import job_manifest
from safetensors.numpy import save_file

import umbel as api
from umbel.cli import main

CLIENT = """
import umbel

class Checker(umbel.Client):
    calls = 0

    def evaluate(self, parameters, ctx):
        self.calls += 1
        values = [ord(ctx.silo) * self.calls + sum(array.item() for array in parameters.values())] * 20
        return umbel.Evaluation(20, {"m": umbel.metrics.mean(values), "loss": len(parameters)})

class Counting(Checker):
    def num_examples(self, ctx):
        return 20

    def evaluate(self, parameters, ctx):
        assert ctx.silo != "d"
        return super().evaluate(parameters, ctx)

app, counting = Checker(), Counting()
"""
SCRIPT = {"app": {"script": "validate.py"}}
MEAN = {"metrics": [{"name": "m", "mean": True}]}
FROM_FILE = {"model": {"initial": {"from": "Checkpoint", "uri": "model.safetensors"}}}
TRAINING = {"rounds": {"total": 1}, "silos": [{"name": name, "dataset": "d"} for name in "abc"]}


@pytest.fixture(autouse=True)
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("checker.py").write_text(CLIENT)
    Path("validate.py").write_text("from umbel import script\nprint(script.report(20, m=0.5))")
    save_file({"offset": np.full(1, 2, np.float32)}, "model.safetensors")


def write_job(names: str = "abc", **changes) -> str:
    silos = [{"name": name, "dataset": "d", "role": "Evaluate"} for name in names]
    spec = {"app": {"client": "checker:app"}, "rounds": {"total": 0}, "metrics": [{"name": "m"}], "silos": silos}
    Path("job.yaml").write_text(yaml.safe_dump(job_manifest("study", spec | changes)))
    return "job.yaml"


def values_of(run: api.Run) -> dict[str, float]:
    return {row["metric"]: row["value"] for row in run.estimates}


def test_a_client_evaluates_once_and_gets_no_parameters():
    run = api.simulate(write_job(), quiet=True)
    assert (values_of(run), run.model, run.warnings) == ({"loss": 0, "m": 98}, {}, [])


def test_a_client_gets_the_initial_model_and_a_failed_silo_is_a_warning():
    run = api.simulate(write_job("abcd", app={"client": "checker:counting"}, **FROM_FILE), quiet=True)
    assert values_of(run) == {"loss": 1, "m": 100}
    assert any("the results lack 1 of 4 silos" in warning for warning in run.warnings)


def test_a_metric_that_nobody_reports_is_a_warning():
    (warning,) = api.simulate(write_job(metrics=[{"name": "m"}, {"name": "n"}]), quiet=True).warnings
    assert warning.startswith("no pooled value for n: ")


def test_the_template_describes_an_evaluation():
    umbel("new", "study", "--template", "evaluation")
    printed = umbel("simulate", "study", "--out", "run")
    assert "Complete: evaluated 1,200 examples in 3 silos" in printed
    assert "sex=female" in printed
    assert "round" not in printed
    assert "model" not in printed
    pooled = json.loads(Path("run/server/state/history.jsonl").read_text())["external"]["metrics"]["auc_new"]
    assert api.Run("Complete", "", Path("run")).estimates[0]["value"] == round(pooled, 3)
    assert any(f"'auc_new': {pooled}" in log.read_text() for log in Path("run/silos/silo-1").rglob("*.log"))


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        (TRAINING, "has no `fit`"),
        (FROM_FILE, "has no `num_examples`"),
        ({"model": {"output": {"uri": "/models/study.safetensors"}}}, "none to copy"),
        (SCRIPT | TRAINING, "`report` is called outside the loop"),
        (SCRIPT | FROM_FILE, "would not get this model"),
        (SCRIPT | {"metrics": []}, "spec.metrics: lacks m"),
        (SCRIPT, "MetricNotPooled"),
        (
            SCRIPT | MEAN | {"results": {"subgroups": {"sex": ["female"]}}},
            "declares sex, but no declared metric uses it",
        ),
    ],
)
def test_mistakes_are_found_before_the_job_starts(changes, message):
    assert message in umbel("simulate", write_job(**changes), "--out", "run", fails=True)


def test_a_second_report_is_found_on_the_sample():
    Path("validate.py").write_text("from umbel import script\nscript.report(20, m=0.5)\nscript.report(20, m=0.6)")
    printed = umbel("simulate", write_job(**SCRIPT), "--out", "run", fails=True)
    assert "spec.app.script: validate.py, line 3" in printed
    assert "`report` is called twice" in printed


def test_an_export_names_the_files_of_an_earlier_one(capsys):
    umbel("simulate", write_job(), "--out", "run")
    export = ["report", "run", "--export", "results"]
    assert main.run(export) == main.run(export) == 0
    assert capsys.readouterr().err == ""
    Path("results/forest-silo-other.svg").touch()
    assert main.run(export) == 0
    assert "not from this export: forest-silo-other.svg;" in capsys.readouterr().err
