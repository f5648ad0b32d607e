"""`umbel run` of an example, exactly as a user types it, in a run directory of the test's own."""

import json
import os
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
import yaml
from numpy.typing import NDArray
from safetensors.numpy import load_file

ROOT = Path(__file__).resolve().parents[2]
EXAMPLES = ROOT / "examples"
UMBEL = Path(sys.executable).with_name("umbel")
PATIENCE = 900.0  # seconds; a run that is still going by then hangs
ONE_THREAD = dict.fromkeys(("OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS"), "1")


@dataclass(frozen=True)
class Run:
    """A run that has ended Complete."""

    path: Path
    said: str

    @property
    def history(self) -> list[dict[str, Any]]:
        return [json.loads(line) for line in (self.path / "server/state/history.jsonl").read_text().splitlines()]

    @property
    def committed(self) -> list[dict[str, Any]]:
        return [record for record in self.history if record["outcome"] == "Committed"]

    @property
    def accuracy(self) -> list[float]:
        """The released evaluation accuracy of each round."""
        return [record["evaluate"]["accuracy"] for record in self.committed]

    @property
    def model(self) -> dict[str, NDArray[Any]]:
        return load_file(self.path / "model.safetensors")

    @property
    def silos(self) -> dict[str, dict[str, NDArray[Any]]]:
        """The final model that each silo stored, private part included."""
        folders = sorted((self.path / "silos").iterdir())
        return {folder.name: load_file(folder / "state/model.safetensors") for folder in folders}


def with_silos(job: Path, *datasets: str) -> None:
    """Give the manifest one silo for each of these datasets. Fewer than three are allowed, too."""
    written = yaml.safe_load(job.read_text())
    written["spec"]["silos"] = [{"name": f"silo-{n}", "dataset": name} for n, name in enumerate(datasets, 1)]
    if len(datasets) < 3:
        written["spec"]["privacy"] = {"minCohort": len(datasets), "allowSmallCohort": True}
    job.write_text(yaml.safe_dump(written))


def umbel(*arguments: str | Path, cwd: Path = ROOT) -> tuple[int, str]:
    """Runs one command, and returns its exit code and all its output."""
    return execute([UMBEL, *arguments], cwd)


def execute(command: list[str | Path], cwd: Path) -> tuple[int, str]:
    """Runs a command and kills it on any exception or timeout. The children of `umbel run` end with it."""
    ended = subprocess.run(
        list(map(str, command)),
        cwd=cwd,
        env={**os.environ, **ONE_THREAD},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=PATIENCE,
    )
    return ended.returncode, ended.stdout


def complete(job: Path, out: Path) -> Run:
    """Run a manifest to its end, which has to be Complete."""
    code, said = umbel("run", job, "--out", out)
    log = out / "server.log"
    assert code == 0, f"exit code {code}:\n{said}\n{log.read_text()[-2000:] if log.exists() else ''}"
    assert "Complete: " in said
    run = Run(out, said)
    finite = all(np.isfinite(array).all() for array in run.model.values())
    assert finite
    assert (out / "report.html").stat().st_size > 0
    return run
