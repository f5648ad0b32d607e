"""The energy of a run, measured by CodeCarbon."""

import json
import sys
from pathlib import Path

import pytest

from umbel.job import JobError
from umbel.runner.directory import RunDirectory
from umbel.runner.measuring import measuring


@pytest.fixture
def run(tmp_path: Path) -> RunDirectory:
    (tmp_path / "job").mkdir()
    manifest = tmp_path / "job/job.yaml"
    (tmp_path / "job/energy.yaml").write_text("measure: true\ngrid: FR\n")
    return RunDirectory.create(tmp_path / "run", manifest, {}, text=b"")


@pytest.mark.frameworks
def test_what_the_machine_uses_is_added_up_over_a_resumed_run(run: RunDirectory) -> None:
    with measuring(run):
        sum(range(10**6))
    first = json.loads(run.measured.read_text())["kWh"]
    with measuring(run):
        sum(range(10**6))
    assert 0 < first < run.measured_kwh < 0.01


@pytest.mark.frameworks
def test_nothing_is_measured_unless_that_is_asked_for(run: RunDirectory) -> None:
    run.energy.write_text("grid: FR\n")
    with measuring(run):
        pass
    assert not run.measured.exists()
    assert run.measured_kwh == 0


@pytest.mark.frameworks
def test_a_missing_package_is_named_before_anything_is_made(
    tmp_path: Path, run: RunDirectory, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "codecarbon", None)
    words = r"energy\.yaml: measure: needs .* pip install codecarbon"
    with pytest.raises(JobError, match=words):
        RunDirectory.create(tmp_path / "another", tmp_path / "job/job.yaml", {}, text=b"")
    assert not (tmp_path / "another").exists()
    with pytest.raises(JobError, match=words), measuring(run):
        pass
