"""Saves a simulation from time to time, and continues it: ``umbel simulate --resume``.

A checkpoint is a folder that gets its name when it is complete. Resuming puts the run's files back to that moment, and
the rounds since then are simulated again.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import math
import os
import shutil
import tempfile
import time
from collections.abc import Callable, Iterator
from importlib.metadata import version
from pathlib import Path
from typing import Any

from umbel.common import files
from umbel.errors import CliError, described
from umbel.job import load
from umbel.runner.directory import RunDirectory
from umbel.simulation import snapshot
from umbel.simulation.clients import Clients
from umbel.simulation.settings import SimulationPlan, baseline_of, prepare, read

EVERY_SECONDS = 30.0
PAUSE_FACTOR = 50  # times the duration of a checkpoint until the next one, so that large ones cost 2 % at most
ABOUT = "about.json"
COPIED = ("best.safetensors", "silos")  # what later rounds overwrite in the run's directory


def plan_to_resume(run: RunDirectory) -> SimulationPlan:
    """Returns the plan of a simulation that has not ended. Raises CliError or JobError."""
    if not run.simulation.exists():
        raise CliError(f"{run.path} is not a simulation; continue it with `umbel run --resume`")
    if run.facts.outcome == "Complete":
        raise CliError(f"{run.path} is Complete; its model is {run.model} (for more rounds, simulate a new total)")
    plan = prepare(load(run.job), read(run.path), {})
    return baseline_of(plan, run.baseline.read_text()) if run.baseline.exists() else plan


class Checkpoints:
    """The checkpoints of one simulation.

    Args:
        complain: The simulator's function for faults. It is also told if a checkpoint cannot be written.
    """

    def __init__(self, run: RunDirectory, clients: Clients, complain: Callable[[str], None]) -> None:
        self._run = run
        self._folder = run.server_state / "simulation"
        self._complain = complain
        self._outside = {"clients": clients, "plan": clients.plan, "complain": complain}
        self._due = time.monotonic() + EVERY_SECONDS
        self._plan = clients.plan
        self._partitions = list(clients.partitions)

    def save_if_due(self, state: object) -> None:
        """The history must be written up to this state."""
        if (began := time.monotonic()) < self._due:
            return
        new = self._folder / "new"
        try:
            self._save(new, state)
        except Exception as error:  # a full disk, or a user's strategy that cannot be pickled
            shutil.rmtree(new, ignore_errors=True)
            self._complain(f"checkpoint: cannot be written, so --resume would repeat rounds ({described(error)})")
            self._due = math.inf
        else:
            self._due = began + max(EVERY_SECONDS, PAUSE_FACTOR * (time.monotonic() - began))

    def _save(self, new: Path, state: object) -> None:
        older, length = _checkpoints(self._run), self._run.history.stat().st_size
        shutil.rmtree(new, ignore_errors=True)
        new.mkdir(parents=True)
        snapshot.write(new, state, self._outside)
        _mirror(self._run.path, new)
        (new / ABOUT).write_text(json.dumps({"origin": self._origin(), "history": length}))
        for path in (self._run.history, *new.rglob("*"), new):
            if not path.is_symlink():
                files.sync(path)
        new.rename(self._folder / f"checkpoint-{length:015d}")
        files.sync(self._folder)
        for path in older:
            shutil.rmtree(path)

    def restore(self) -> Any:
        """Returns the newest state; None if there is none. Raises CliError before it changes anything."""
        if not (found := _checkpoints(self._run)):
            return None
        remedy = f"remove {self._folder} to begin at round 1"
        try:
            about = json.loads((found[-1] / ABOUT).read_text())
            changed = [name for name, value in self._origin().items() if about["origin"][name] != value]
            if self._run.history.stat().st_size < about["history"]:
                changed.append("the history")
            state = None if changed else snapshot.read(found[-1], self._outside)
        except Exception as error:  # a damaged pickle raises nearly anything
            raise CliError(f"{found[-1]} cannot be read ({described(error)}); {remedy}") from error
        if changed:
            raise CliError(f"{self._run.path}: {changed[0]} has changed since the checkpoint; undo that, or {remedy}")
        _mirror(found[-1], self._run.path)
        os.truncate(self._run.history, about["history"])
        if self._plan.silos:
            self._complain("resumed: as after a restart of real silos, the clients' objects have lost their attributes")
        return state

    def remove(self) -> None:
        shutil.rmtree(self._folder, ignore_errors=True)

    def _origin(self) -> dict[str, Any]:
        """Returns what must be the same for a checkpoint to be valid. Paths may change."""
        plan = self._plan
        settings = plan.settings.model_dump_json(exclude={"data": True, "device": {"trace"}})
        return {
            "the version of Umbel": version("umbel"),
            "simulation.yaml": hashlib.sha256(
                (settings + (plan.trace.text() if plan.trace else "")).encode()
            ).hexdigest(),
            "job.yaml": hashlib.sha256(plan.job.model_dump_json().encode()).hexdigest(),
            "the partition of the data": self._partitions,
        }


@contextlib.contextmanager
def rewound_without_checkpoint(run: RunDirectory) -> Iterator[None]:
    """Removes what the rounds have left if there is no checkpoint, so that the simulation begins at round 1. After an
    exception it is there again."""
    left = (
        [] if _checkpoints(run) else [path for path in (run.history, *(run.path / n for n in COPIED)) if path.exists()]
    )
    with tempfile.TemporaryDirectory(dir=run.server_state) as aside:
        for path in left:
            path.rename(Path(aside, path.name))
        try:
            yield
        except BaseException:
            for path in left:
                shutil.rmtree(path, ignore_errors=True)
                Path(aside, path.name).replace(path)
            raise


def _checkpoints(run: RunDirectory) -> list[Path]:
    return sorted(run.server_state.glob("simulation/checkpoint-*"))


def _clear(folder: Path) -> None:
    for name in COPIED:
        if (folder / name).is_dir():
            shutil.rmtree(folder / name)
        (folder / name).unlink(missing_ok=True)


def _mirror(source: Path, target: Path) -> None:
    _clear(target)
    for name in COPIED:
        if (source / name).is_dir():
            shutil.copytree(source / name, target / name, symlinks=True)
        elif (source / name).exists():
            shutil.copyfile(source / name, target / name)
