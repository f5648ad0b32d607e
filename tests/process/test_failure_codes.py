"""One silo that raises `WrongResult` fails the whole job, and only the code leaves it."""

import json
from pathlib import Path
from typing import Any

import commands
import pytest
from manifests import job_manifest, silo_entries

import umbel
from umbel.common.contracts.failure_codes import CODE_KEEPS_FAILING as CODE

pytestmark = pytest.mark.process

DETAIL = "patient-4711"
HEAD = f"""\
import pathlib, sys, numpy as np, umbel
from umbel.common.contracts.failure_codes import CODES
from umbel.sdk.api import WrongResult

def check(place):
    if pathlib.Path(__file__).with_name("fault").read_text() == place:
        raise WrongResult(CODES[{CODE.name!r}], {DETAIL!r})
"""
CLIENT = """
class App(umbel.Client):
    def initial(self, ctx):
        check("initial")
        return {"w": np.zeros(1)}

    def num_examples(self, ctx):
        check(f"count {ctx.silo}")
        return 100

    def fit(self, parameters, ctx):
        check(f"fit {ctx.silo} {ctx.round} rank {ctx.rank}")
        return umbel.Update({"w": parameters["w"] + 1})

    def evaluate(self, parameters, ctx):
        check(f"evaluate {ctx.silo} {ctx.round}")
        return umbel.Evaluation(20, {"loss": 1.0})

app = App()
"""
SCRIPT = """
from umbel import script

name = pathlib.Path(sys.argv[1]).name
check(f"before {name}")
model = {"w": np.zeros(1)}
for epoch in script.rounds(range(2), model, examples=100):
    model["w"] += 1
check(f"after {name}")
"""


def write_job(folder: Path, fault: str, **spec: Any) -> Path:
    """Returns a job whose quorum is left if one silo fails."""
    (code := folder / "code").mkdir()
    is_script = fault.startswith(("before", "after"))
    (code / "train.py").write_text(HEAD + (SCRIPT if is_script else CLIENT))
    (code / "fault").write_text(fault)
    for name in ("a", "b", "c", "sample"):
        (code / name).touch()
    app = {"script": "train.py", "args": ["{data}"], "sample": "sample"} if is_script else {"client": "train:app"}
    silos = [{"name": name, "dataset": name} for name in "abc"] if is_script else silo_entries("abc", "d")
    spec = {"app": app, "silos": silos, "rounds": {"total": 2, "quorum": 2}, "preflight": False, **spec}
    spec["privacy"] = {"minCohort": 2, "allowSmallCohort": True}
    (code / "job.yaml").write_text(json.dumps(job_manifest("j", spec)))
    return code / "job.yaml"


def data_of(manifest: Path) -> dict[str, Path]:
    return {name: manifest.with_name(name) for name in "abc"} if "sample" in manifest.read_text() else {}


@pytest.mark.parametrize(
    ("fault", "preflight"),
    [
        ("count c", False),
        ("fit c 1 rank 0", True),
        ("evaluate c 2", False),
        ("before sample", False),
        ("before c", True),
        ("after c", False),
    ],
)
def test_one_silo_fails_the_job(
    fault: str, preflight: bool, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    manifest = write_job(tmp_path, fault, preflight=preflight)
    run = umbel.run(manifest, data=data_of(manifest), out=tmp_path / "run", quiet=True)
    assert (run.outcome, run.code) == ("Failed", CODE.name)
    assert CODE.remedy in run.reason
    assert CODE.name in run.report.read_text()
    if "sample" in fault:  # which is no silo's data
        assert DETAIL in run.reason
        return
    assert DETAIL in capsys.readouterr().err
    rows = json.loads((run.path / "server/state/silos.json").read_text())["silos"]
    assert [row.get("code") for row in rows] == [None, None, CODE.name]
    published = [run.report, run.path / "server.log", *(run.path / "server").rglob("*.json*")]
    assert not [file for file in published if DETAIL in file.read_text()]


def test_a_job_that_another_rank_has_failed_resumes_after_the_fix(tmp_path: Path) -> None:
    manifest = write_job(tmp_path, "fit c 2 rank 1")
    said = commands.umbel("run", manifest, "--out", tmp_path / "run", "--ranks", "2", fails=True)
    assert f"Failed: {CODE.name}: {CODE.message}" in said
    assert DETAIL in said
    manifest.with_name("fault").write_text("")
    assert "warning" not in commands.umbel_notes("run", "--resume", tmp_path / "run")
    run = umbel.Run("Complete", "", tmp_path / "run")
    assert (run.model["w"].tolist(), run.warnings) == (pytest.approx([2]), [])
    assert CODE.name not in run.report.read_text()


@pytest.mark.parametrize(
    ("statement", "code", "rounds"),
    [
        ('parameters["w"][0] = np.nan', "UpdateNotFinite", 0),
        ('parameters["w"][0] = 1e9', "UpdateOutOfRange", 0),
        ("1 / 0", "CodeKeepsFailing", 1),
    ],
)
def test_a_simulation_without_a_quorum_leaves_out_no_silo(
    statement: str, code: str, rounds: int, tmp_path: Path
) -> None:
    manifest = write_job(tmp_path, "", rounds={"total": 5})
    returns = "        return umbel.Update("
    source = CLIENT.replace(returns, f'        if ctx.silo == "c": {statement}\n{returns}')
    manifest.with_name("train.py").write_text(HEAD + source)
    run = umbel.simulate(manifest, out=tmp_path / "run", quiet=True)
    assert (run.outcome, run.code, sum(row["committed"] for row in run.history)) == ("Failed", code, rounds)
    assert [text for text in run.warnings if " in c" in text]


@pytest.mark.parametrize(
    ("fault", "workers"), [("initial", 1), ("count c", 1), ("fit c 2 rank 0", 2), ("evaluate c 1", 1), ("after c", 1)]
)
def test_a_simulation_fails_in_the_same_way(
    fault: str, workers: int, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    manifest = write_job(tmp_path, fault)
    data = {name: str(path) for name, path in data_of(manifest).items()}
    run = umbel.simulate(manifest, data=data, workers=workers, out=tmp_path / "run", quiet=True)
    assert (run.outcome, run.reason) == ("Failed", f"{CODE.name}: {CODE.message}")
    assert DETAIL in capsys.readouterr().err
    assert CODE.name in run.report.read_text()
    assert DETAIL not in run.report.read_text()
