"""The checks before round 1, the private tensors and the seeds of scripts, in whole jobs with NumPy."""

import contextlib
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from commands import umbel as command
from safetensors.numpy import load_file

import umbel

from .study import SMALL, outcomes

pytestmark = [pytest.mark.process, pytest.mark.essential]

HEAD = """
import sys
import numpy as np
from umbel import script

rows = np.loadtxt(sys.argv[1], delimiter=",", skiprows=1, ndmin=2)
model = {"mean": np.zeros(1)}
"""
LOOP = """
average = np.zeros(1)
for epoch in script.rounds(range(4), model, examples=len(rows)):
    model["mean"] += 0.5 * (rows[:, 0].mean() - model["mean"])
    average += 0.5 * (model["mean"] - average)
    script.exchange()
    loss = {loss}
    print("loss", loss)
    script.report(len(rows), loss=loss)
open(sys.argv[1] + ".ended", "a").write("x")
"""
OF_MODEL = 'np.mean((rows[:, 0] - model["mean"]) ** 2)'
TABLES = {"a": "dose,weight\n1,0\n1,0\n", "b": "dose,weight\n4,0\n"}


def start(folder: Path, how: str, body: str, tables: dict[str, str] = TABLES, **spec: Any) -> umbel.Run:
    (folder / "job").mkdir(parents=True)
    (folder / "job/train.py").write_text(HEAD + body)
    (folder / "job/sample.csv").write_text("dose,weight\n" + "0,0\n" * 5)
    for name, text in tables.items():
        (folder / f"{name}.csv").write_text(text)
    job = umbel.Job(script="train.py", args=["{data}"], sample="sample.csv", silos=list(tables), privacy=SMALL, **spec)
    (folder / "job/job.yaml").write_text(job.yaml())
    data = {name: str(folder / f"{name}.csv") for name in tables}
    return getattr(umbel, how)(folder / "job/job.yaml", data=data, out=folder / "run")


def assert_failed_before_round_1(run: umbel.Run, code: str) -> None:
    assert (run.outcome, run.reason.partition(":")[0]) == ("Failed", code)
    assert not any(path.read_text() for path in run.path.rglob("history.jsonl"))


@pytest.mark.parametrize("how", ["simulate", "run"])
def test_a_loss_of_the_silos_own_average_is_refused(tmp_path: Path, how: str) -> None:
    run = start(tmp_path, how, LOOP.format(loss="np.mean((rows[:, 0] - average) ** 2)"))
    assert_failed_before_round_1(run, "OtherWeightsValidated")


@pytest.mark.parametrize(
    ("how", "loss"),
    [
        ("run", OF_MODEL),
        ("simulate", OF_MODEL),
        ("simulate", 'int(model["mean"][0])'),  # NaN raises an exception
        ("simulate", 'np.mean((model["mean"] > 0) != (np.random.random(999) > 0.5))'),  # an error rate is finite
    ],
)
def test_the_probe_of_a_right_script_leaves_no_trace(tmp_path: Path, how: str, loss: str) -> None:
    run = start(tmp_path, how, LOOP.format(loss=loss))
    assert outcomes(run) == ["Committed"] * 4
    assert run.model["mean"] == pytest.approx(2 * (1 - 0.5**4))  # the mean of the three doses is 2
    logs = "".join(path.read_text() for path in run.path.rglob("*.log"))
    assert "loss" in logs
    assert not [word for word in ("loss nan", "Traceback", "ERROR", "WARNING") if word in logs]
    assert (tmp_path / "a.csv.ended").read_text() == "x"


def test_the_probe_never_runs_the_code_after_the_loop(tmp_path: Path) -> None:
    run = start(tmp_path, "simulate", LOOP.format(loss="1.0").replace("range(4)", "range(1)"))
    assert (run.outcome, (tmp_path / "a.csv.ended").read_text()) == ("Complete", "x")


def test_swapped_columns_are_refused_without_a_preflight_and_stay_in_the_silo(tmp_path: Path) -> None:
    run = start(tmp_path, "run", LOOP.format(loss=OF_MODEL), TABLES | {"b": "weight,dose\n0,4\n"}, preflight=False)
    assert_failed_before_round_1(run, "ColumnOrderDiffers")
    of_server = [path for path in run.path.glob("server*/**/*") if path.is_file()]
    assert of_server
    assert not any(b"dose" in path.read_bytes() for path in of_server)


def test_a_scaler_in_each_silo_is_refused_until_it_is_declared(tmp_path: Path) -> None:
    body = "from sklearn.preprocessing import StandardScaler\nscaler = StandardScaler().fit(rows)"
    body += LOOP.format(loss=OF_MODEL)
    assert_failed_before_round_1(start(tmp_path / "first", "simulate", body), "ScalerDiffers")
    declared = body.replace("examples=len(rows)", "examples=len(rows), keep=[scaler]")
    assert start(tmp_path / "second", "simulate", declared).outcome == "Complete"


PRIVATE = """
model["own"] = np.zeros(len(rows))
for epoch in script.rounds(range(3), model, examples=len(rows)):
    model["own"] += rows[:, 0]
    model["mean"] += 1
"""


def test_a_private_table_has_the_size_of_its_silo_also_in_an_export(tmp_path: Path) -> None:
    run = start(tmp_path, "run", PRIVATE, model={"localParameters": ["own"]}, evaluation={"everyRounds": 0})
    assert {name: array.tolist() for name, array in run.model.items()} == {"mean": [3]}
    copy = run.path / "silos/a/state/model.safetensors"
    with contextlib.chdir(tmp_path):
        command("export", "job/job.yaml", "--model", copy, "--out", "exported")
    assert load_file(tmp_path / "exported/model.safetensors")["own"].tolist() == [3, 3]
    assert load_file(run.path / "silos/b/state/model.safetensors")["own"].tolist() == [12]


def test_a_private_table_must_keep_its_size_at_a_restart(tmp_path: Path) -> None:
    body = PRIVATE + '    if epoch == 1:\n        open(sys.argv[1], "a").write("1,0\\n")\n        sys.exit(1)\n'
    run = start(tmp_path, "simulate", body, model={"localParameters": ["own"]}, evaluation={"everyRounds": 0})
    assert (run.outcome, run.reason.partition(":")[0]) == ("Failed", "LocalShapeChanged")


def test_a_lost_best_model_is_found_beside_an_accuracy_without_a_direction(tmp_path: Path) -> None:
    body = """
import os
best = (np.inf, None)
for epoch in script.rounds(range(6), model, examples=1):
    if epoch == 3 and not os.path.exists(sys.argv[1] + ".killed"):
        open(sys.argv[1] + ".killed", "w").close()
        os._exit(1)
    model["mean"] += 1
    script.exchange()
    loss = script.report(10, loss=model["mean"][0], accuracy=1 / model["mean"][0])["loss"]
    best = min(best, (loss, model["mean"][0]))
model["mean"][:] = best[1]
"""
    run = start(tmp_path, "simulate", body, metrics=[{"name": "accuracy"}])
    assert (run.outcome, run.code) == ("Failed", "BestModelForgotten")


def test_simulated_silos_draw_their_own_numbers_unless_the_job_has_a_seed(tmp_path: Path) -> None:
    body = """
np.random.seed(1)
for epoch in script.rounds(range(1), model, examples=1):
    model["mean"] += np.random.random()
    print("drawn", model["mean"][0])
"""

    def draw(name: str, **spec: Any) -> list[float]:
        run = start(tmp_path / name, "simulate", body, evaluation={"everyRounds": 0}, **spec)
        return [float(path.read_text().split()[1]) for path in sorted(run.path.rglob("script.log"))]

    assert draw("seeded", seed=0) == [np.random.RandomState(1).random()] * 2
    first = draw("first")
    assert first[0] != first[1]
    assert draw("second") == first
