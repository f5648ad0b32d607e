"""A folder with the scripts of these tests and data for their silos, and the ways to run them."""

import contextlib
import json
import runpy
import shutil
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any
from unittest import mock

import numpy as np

import umbel

SMALL = {"minCohort": 1, "allowSmallCohort": True, "minExamples": 1}


def rows(seed: int, count: int) -> np.ndarray:
    generator = np.random.default_rng(seed)
    x = generator.normal(size=(count, 3))
    return np.column_stack([x, x @ [1.0, -1.0, 0.3 * seed] + generator.normal(size=count)])


class Study:
    """``seeds`` has one entry for each silo. Silos with the same seed have the same rows."""

    def __init__(self, folder: Path, seeds: Sequence[int]) -> None:
        self.folder = shutil.copytree(Path(__file__).with_name("scripts"), folder / "job")
        self.data = {f"silo-{number}": folder / f"data-{number}" for number in range(1, len(seeds) + 1)}
        self.rows = [rows(seed, 48 + 16 * seed) for seed in seeds]
        for path, values in zip(
            [*self.data.values(), self.folder / "sample"], [*self.rows, np.zeros((4, 4))], strict=True
        ):
            path.mkdir()
            np.save(path / "rows.npy", values)

    def mark(self, silo: str, name: str) -> None:
        (self.data[silo] / name).touch()

    def alone(self, script: str, *args: str) -> dict[str, np.ndarray]:
        """Runs the script outside a job, on the first silo's rows."""
        words = [script, *(word.replace("{data}", str(self.data["silo-1"])) for word in args)]
        (own := self.folder.with_name("alone")).mkdir(exist_ok=True)
        with contextlib.chdir(own), mock.patch.object(sys, "argv", words):
            runpy.run_path(str(self.folder / script), run_name="__main__")
        return result(own)

    def manifest(self, script: str, *args: str, **spec: Any) -> Path:
        code = {"client": script} if ":" in script else {"script": script, "args": args, "sample": "sample"}
        job = umbel.Job(**code, **{"silos": list(self.data), "privacy": SMALL, "preflight": False, "seed": 0, **spec})
        (path := self.folder / "job.yaml").write_text(job.yaml())
        return path

    def simulate(self, script: str, *args: str, settings: Any = None, **spec: Any) -> umbel.Run:
        data = {name: str(path) for name, path in self.data.items()}
        with contextlib.chdir(self.folder):
            return umbel.simulate(self.manifest(script, *args, **spec), data=data, out=self._out(), **(settings or {}))

    def run(self, script: str, *args: str, **spec: Any) -> umbel.Run:
        with contextlib.chdir(self.folder):
            return umbel.run(self.manifest(script, *args, **spec), data=self.data, out=self._out())

    def _out(self) -> Path:
        return self.folder.with_name(f"run-{len(list(self.folder.parent.glob('run-*')))}")


def result(folder: Path) -> dict[str, np.ndarray]:
    """Returns what a script has saved at its end."""
    with np.load(next(path for path in folder.rglob("result.npz") if not path.is_symlink())) as file:
        return dict(file)


def outcomes(run: umbel.Run) -> list[str]:
    return [json.loads(line)["outcome"] for line in next(run.path.rglob("history.jsonl")).read_text().splitlines()]
