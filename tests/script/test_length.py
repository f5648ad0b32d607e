"""How many rounds a script gets, and which number is shown for them."""

import json
from pathlib import Path
from typing import Any

import pytest
from commands import umbel as command
from safetensors.numpy import load_file

from .played_silo import PlayedSilo
from .study import Study

pytestmark = pytest.mark.process

SCRIPT = """
import itertools, sys
import numpy as np
from umbel import script

rows = len(np.load(sys.argv[1] + "/rows.npy"))  # 4 in the sample, and 48 in a silo with the seed 0
model = {{"items": np.zeros(1)}}
for item in script.rounds({loop}, model, examples=rows, every={every}):
    model["items"] += 1
    if script.exchange():
        script.report(rows, loss=1.0)
"""
TRAIN = ("train.py", "{data}")


def study_of(folder: Path, loop: str, every: int = 1) -> Study:
    study = Study(folder, [0])
    (study.folder / "train.py").write_text(SCRIPT.format(loop=loop, every=every))
    return study


def rounds_shown(printed: str) -> list[str]:
    return [line.split()[1] for line in printed.splitlines() if line.startswith("round ") and "updates" in line]


@pytest.mark.parametrize("how", ["simulate", "run"])
def test_a_script_runs_to_its_end_and_shows_its_length(tmp_path: Path, capsys: Any, how: str) -> None:
    run = getattr(study_of(tmp_path, "range(107)", every=2), how)(*TRAIN)
    assert (run.outcome, run.reason, run.warnings) == ("Complete", "ScriptsEnded", [])
    assert run.model["items"].tolist() == [107]
    assert "54/54" in rounds_shown(capsys.readouterr().out)
    assert "2147483647" not in (run.path / "report.html").read_text().replace(",", "")


def test_the_length_on_the_sample_does_not_limit_a_silo(tmp_path: Path, capsys: Any) -> None:
    run = study_of(tmp_path, "range(rows)", every=4).simulate(*TRAIN)
    assert (run.model["items"].tolist(), run.warnings) == ([48], [])
    assert rounds_shown(capsys.readouterr().out)[-1] == "12"


@pytest.mark.parametrize("how", ["simulate", "run"])
@pytest.mark.parametrize(("total", "is_cut"), [(2, True), (3, False)])
def test_a_job_says_if_its_cap_has_cut_the_script_short(tmp_path: Path, how: str, total: int, is_cut: bool) -> None:
    run = getattr(study_of(tmp_path, "iter(range(3))"), how)(*TRAIN, rounds=total)
    assert (run.outcome, run.model["items"].tolist()) == ("Complete", [total])
    assert [warning.partition(":")[0] for warning in run.warnings] == ["spec.rounds.total"] * is_cut
    assert ("has cut the script short" in (run.path / "report.html").read_text()) == is_cut


def test_an_early_stop_is_no_cap(tmp_path: Path) -> None:
    run = study_of(tmp_path, "range(3)").simulate(*TRAIN, rounds={"stopWhen": {"metric": "loss", "atMost": 1}})
    assert (run.reason, run.warnings) == ("StopConditionMet", [])


def test_a_run_that_is_resumed_to_its_end_loses_the_warning(tmp_path: Path) -> None:
    run = study_of(tmp_path, "range(2)").run(*TRAIN, rounds=1)
    command("run", "--resume", run.path, "--rounds", "2")
    assert json.loads((run.path / "run.json").read_text())["warnings"] == []
    assert load_file(run.path / "model.safetensors")["items"].tolist() == [2]


@pytest.mark.parametrize("how", ["simulate", "run"])
@pytest.mark.parametrize("loop", ["itertools.count()", "range(4) if rows == 4 else iter(range(4))"])
def test_a_loop_of_unknown_length_needs_a_cap(tmp_path: Path, how: str, loop: str) -> None:
    run = getattr(study_of(tmp_path, loop), how)(*TRAIN)
    assert (run.outcome, run.code) == ("Failed", "UnknownLoopLength")
    assert not any(row["committed"] for row in run.history)


def test_a_dry_run_shows_the_length_or_asks_for_a_cap(tmp_path: Path) -> None:
    known, unknown = study_of(tmp_path / "known", "range(80)"), study_of(tmp_path / "unknown", "itertools.count()")
    assert "the whole job: 80 rounds" in command("run", known.manifest(*TRAIN), "--dry-run")
    assert "UnknownLoopLength" in command("run", unknown.manifest(*TRAIN), "--dry-run", fails=True)


@pytest.mark.frameworks
@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize(
    ("framework", "features", "rounds"),
    [
        ("lightning", "accumulation", 0),  # the number of epochs in max_steps depends on the data
        ("lightning", "endless", None),
        ("transformers", "steps-in-epochs", 0),
    ],
)
def test_the_length_of_a_trainer(tmp_path: Path, framework: str, features: str, rounds: int | None) -> None:
    silo = PlayedSilo(total=1)
    silo.play(Study(tmp_path, [1]), framework, features)
    assert silo.planned_rounds == rounds
