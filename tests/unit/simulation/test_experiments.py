"""What researchers do around a simulation: data paths, edits in a notebook, loops over seeds, and failures."""

import importlib
import subprocess
import sys
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from safetensors.numpy import load_file

from umbel.cli.simulate import given_settings
from umbel.errors import CliError
from umbel.runner.directory import RunDirectory
from umbel.runner.local import write_results
from umbel.runner.reporting import write_report
from umbel.runner.restarts import shortfall
from umbel.runner.supervisor import RunResult

from .experiment import client, manifest, simulate

FROM_FILE = "umbel.Update(dict(w=w + float(ctx.dataset.path.read_text())))"


def test_silos_read_their_data_from_the_given_paths(tmp_path: Path) -> None:
    client(tmp_path, fit=FROM_FILE)
    for number in (1, 2, 9):
        (tmp_path / f"{number}.txt").write_text(str(number))
    (tmp_path / "simulation.yaml").write_text("data: {silo-1: 1.txt, silo-2: 2.txt, silo-3: 2.txt}")
    run = simulate(manifest(tmp_path), **given_settings({"data": [f"silo-3={tmp_path}/9.txt"]}))
    assert run.model["w"] == pytest.approx(2 * (1 + 2 + 9) / 3)
    (tmp_path / "9.txt").unlink()
    assert "Complete" in write_report(RunDirectory.open(run.path)).read_text()


def test_one_pattern_gives_the_paths_of_a_population(tmp_path: Path) -> None:
    client(tmp_path, fit=FROM_FILE)
    for number in (1, 2, 3):
        (tmp_path / f"{number}.txt").write_text(str(number))
    data = {"d-{client}": tmp_path / "{client}.txt", "d-1": tmp_path / "3.txt"}
    run = simulate(manifest(tmp_path), population=3, dataset="d-{client}", data=data)
    assert run.model["w"] == pytest.approx(2 * (3 + 2 + 3) / 3)


@pytest.mark.parametrize(
    ("settings", "said"),
    [
        ({"data": {"silo1": "."}}, "no client has a dataset named 'silo1'; did you mean silo-1"),
        ({"data": {"silo-1": "missing.csv"}}, "missing.csv: no such file"),
        ({"evaluators": 1}, r"evaluators: 1 is less than spec.privacy.minCohort \(3\)"),
    ],
)
def test_settings_that_cannot_work_leave_no_directory(tmp_path: Path, settings: dict[str, Any], said: str) -> None:
    with pytest.raises(CliError, match=said):
        simulate(manifest(tmp_path), out=tmp_path / "run", **settings)
    assert not (tmp_path / "run").exists()


def test_krum_is_refused_if_its_distances_cannot_fit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A file stands in for the limit of a container."""
    (tmp_path / "memory.max").write_text("1000000000\n")
    monkeypatch.setattr("umbel.sizing.machine.CGROUPS", tmp_path)
    job = manifest(tmp_path, strategy={"name": "Krum", "parameters": {"faulty": 1}}, silos=5)
    with pytest.raises(CliError, match=r"cohort: Krum needs .* of memory for 20,000 updates"):
        simulate(job, population=10**5, cohort=20_000, dataset="d-{client}")


def test_numbers_of_numpy_and_whole_floats_are_integers(tmp_path: Path) -> None:
    device = {"seconds": np.float32(5), "eligible": np.ones(24)}
    run = simulate(manifest(tmp_path), seed=np.int64(1), population=1e4, dataset="d-{client}", device=device)
    assert [row["seconds"] for row in run.history] == [5, 5]


def test_the_silos_do_not_limit_the_updates_of_a_population(tmp_path: Path) -> None:
    job = manifest(tmp_path, rounds={"total": 1, "updates": 3, "quorum": 3})
    job.write_text(job.read_text().replace("updates: 3", "updates: 10").replace("quorum: 3", "quorum: 5"))
    run = simulate(job, population=100, dataset="d-{client}")
    assert run.history[0]["full"] == 10
    assert "10 requested, 5 required" in run.report.read_text()


def test_all_silos_evaluate_even_if_few_train(tmp_path: Path) -> None:
    client(tmp_path, metrics="loss=number(ctx) ** 2")
    run = simulate(manifest(tmp_path, silos=10, rounds={"total": 1, "mode": "Buffered"}))
    assert run.history[-1]["loss"] == 38.5


def test_an_edit_counts_after_the_notebook_has_imported_the_client(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", False)
    client(tmp_path, fit="umbel.Update(dict(w=w + 1))")
    imported = importlib.import_module("steady")
    try:
        for step in (2, 3):
            client(tmp_path, fit=f"umbel.Update(dict(w=w + {step}))")
            assert simulate(manifest(tmp_path)).model["w"] == pytest.approx(2 * step)
    finally:
        assert sys.modules.pop("steady") is imported


def test_a_simulation_frees_the_data_of_its_client(tmp_path: Path) -> None:
    """In a process of its own: in this one, the data may fit into memory that earlier tests have left free."""
    freed = tmp_path / "freed"
    data = f"import os, weakref\nDATA = np.ones(25_000_000)\nweakref.finalize(DATA, os.mkdir, {str(freed)!r})"
    client(tmp_path, module=data)
    script = f"""
import os, numpy, umbel
larger = numpy.ones(50_000_000)
for _ in range(2):
    umbel.simulate({str(manifest(tmp_path))!r}, quiet=True)
    os.rmdir({str(freed)!r})
    larger = None
"""
    ran = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, cwd=tmp_path, check=False)
    assert ran.returncode == 0, ran.stderr


def test_workers_take_the_gpus_in_turn(tmp_path: Path) -> None:
    """The client replaces the count of GPUs, since the test's machine has none."""
    two = "import os, umbel.sdk.device as d\nif d.WORKER in os.environ: d.visible_gpus = lambda *_: 2"
    client(tmp_path, module=two, metrics='loss=int(ctx.device.removeprefix("cuda:"))')
    assert simulate(manifest(tmp_path, silos=4), workers=2).history[-1]["loss"] == 0.5


def test_columns_of_a_trace_are_used_or_named(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "devices.csv").write_text("model,seconds,Mbit/s,latency\nsensor,10,0.000001,5\n")
    run = simulate(manifest(tmp_path), device={"trace": tmp_path / "devices.csv"}, quiet=False)
    assert run.history[0]["seconds"] == pytest.approx(64 + 10 + 64)  # one float64 each way, at 1 bit a second
    assert "ignored: latency\n" in capsys.readouterr().err


def test_a_simulation_that_raises_keeps_its_model_and_report(tmp_path: Path) -> None:
    fit = "ROUNDS.append(ctx.round) or umbel.Update(dict(w=w + 1))"
    unseen = 'int("A-CELL") if ROUNDS.count(3) >= 3 and ctx.silo not in SEEN else SEEN.add(ctx.silo) or 20'
    client(tmp_path, module="ROUNDS, SEEN = [], set()", fit=fit, examples=unseen)
    with pytest.raises(CliError, match="A-CELL"):
        simulate(manifest(tmp_path, rounds=9), out=tmp_path / "run", population=10**6, dataset="d-{client}")
    run = RunDirectory.open(tmp_path / "run")
    assert load_file(run.model)["w"] == pytest.approx(3)
    assert run.facts.outcome == "Failed"
    assert " of 9" in run.report.read_text()
    assert "A-CELL" not in run.report.read_text()


def test_a_report_neither_names_nor_quotes_a_failed_silo(tmp_path: Path) -> None:
    run = RunDirectory.create(tmp_path / "run", manifest(tmp_path), {})
    reason = shortfall(3, {"silo-2": "ended with exit code 2: int('A-CELL') (see)"}, quorum=3)
    write_results(run, RunResult("Failed", str(reason), None))
    page = run.report.read_text()
    assert "2 of 3 silos are left" in page
    assert "silo-2" not in page
    assert "A-CELL" not in page
