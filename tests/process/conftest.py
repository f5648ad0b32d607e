"""The tests of this folder start real processes, and leave none."""

import shutil
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import pytest
import yaml

import umbel

from . import harness
from .harness import Processes, Run, Simulate


@pytest.fixture
def processes() -> Iterator[Processes]:
    with harness.processes() as started:
        yield started


@pytest.fixture
def simulate(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Simulate:
    """Runs a steered job in this process, for what needs no real ones."""
    folder = shutil.copytree(harness.APP, tmp_path / "simulated")
    monkeypatch.setenv("UMBEL_TEST_CONTROL", str(harness.Control(folder / "control").folder))

    def simulated(job: Mapping[str, Any]) -> umbel.Run:
        (folder / "job.yaml").write_text(yaml.safe_dump(job))
        return umbel.simulate(folder / "job.yaml", out=folder / f"run-{len(list(folder.glob('run-*')))}", quiet=True)

    return simulated


@pytest.fixture
def run(processes: Processes, tmp_path: Path) -> Run:
    """An `umbel run` that is still to be started."""
    return Run(processes, tmp_path)
