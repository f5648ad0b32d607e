"""Saves a simulation from time to time, and continues it: ``umbel simulate --resume``.

A checkpoint is a folder that gets its name when it is complete. Resuming puts the run's files back to that moment, and
the rounds since then are simulated again. `umbel.simulation.snapshot` has the format. Releases before 0.4.0 pickled
their objects, which no other release can read: such a simulation begins at round 1 again.
"""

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

from safetensors import SafetensorError, safe_open

from umbel.common import files
from umbel.common.contracts import job_states
from umbel.errors import CliError, described
from umbel.job import load
from umbel.manifest import document
from umbel.manifest.yaml_io import BoundedLoader
from umbel.runner.directory import RunDirectory
from umbel.server.storage.tensors import digest_of
from umbel.simulation import snapshot
from umbel.simulation.baselines import Baseline
from umbel.simulation.clients import Clients
from umbel.simulation.fields import SimulationSettings
from umbel.simulation.settings import SimulationPlan, baseline_of, prepare, read
from umbel.simulation.simulator import Simulator
from umbel.tensors.layout import Layout

EVERY_SECONDS = 30.0
PAUSE_FACTOR = 50  # times the duration of a checkpoint until the next one, so that large ones cost 2 % at most
ABOUT = "about.json"
PICKLE = "state.pickle"  # in the checkpoints of releases before 0.4.0
COPIED = ("best.safetensors", "silos")  # what later rounds overwrite in the run's directory


def plan_to_resume(run: RunDirectory) -> SimulationPlan:
    """Returns the plan of a simulation that has not ended. Raises CliError or JobError."""
    if not run.simulation.exists():
        raise CliError(f"{run.path} is not a simulation; continue it with `umbel run --resume`")
    if run.facts.outcome == job_states.COMPLETE:
        if not run.model.exists():
            raise CliError(f"{run.path} is Complete; its results are in {run.report}")
        raise CliError(f"{run.path} is Complete; its model is {run.model} (for more rounds, simulate a new total)")
    plan = prepare(load(run.job), read(run.path), {})
    return baseline_of(plan, run.baseline.read_text()) if files.exists(run.baseline) else plan


def stored_tensors(run: RunDirectory) -> set[str]:
    """Returns the names in the model of the newest checkpoint, if there is one."""
    found = _checkpoints(run)
    if not found:
        return set()
    try:
        with safe_open(found[-1] / snapshot.MODEL, "numpy") as file:
            return set(file.keys())
    except OSError, SafetensorError:  # `SimulationCheckpoints.restore` reports it
        return set()


class SimulationCheckpoints:
    """The checkpoints of one simulation.

    Args:
        complain: The simulator's function for faults. It is also told if a checkpoint cannot be written.
    """

    def __init__(self, run: RunDirectory, clients: Clients, complain: Callable[[str], None]) -> None:
        self._run = run
        self._folder = run.server_state / "simulation"
        self._complain = complain
        self._due = time.monotonic() + EVERY_SECONDS
        self._plan = clients.plan
        self._partitions = list(clients.partitions)

    def save_if_due(self, state: Callable[[], snapshot.Snapshot]) -> None:
        """The history must have the rounds that were released before this state."""
        began = time.monotonic()
        if began < self._due:
            return
        new = self._folder / "new"
        try:
            self._save(new, state())
        except Exception as error:  # a full disk, or a user's strategy whose state is no array of numbers
            shutil.rmtree(new, ignore_errors=True)
            self._complain(f"checkpoint: cannot be written, so --resume would repeat rounds ({described(error)})")
            self._due = math.inf
        else:
            self._due = began + max(EVERY_SECONDS, PAUSE_FACTOR * (time.monotonic() - began))

    def _save(self, new: Path, state: snapshot.Snapshot) -> None:
        older = _checkpoints(self._run)
        length = self._run.history.stat().st_size
        shutil.rmtree(new, ignore_errors=True)
        new.mkdir(parents=True)
        snapshot.write(new, state)
        _mirror(self._run.path, new)
        about = {
            "format": snapshot.FORMAT,
            "umbel": version("umbel"),
            "origin": self._origin(),
            "settings": self._plan.settings.model_dump(mode="json", by_alias=True, exclude_none=True),
            "history": length,
            "sha256": {name: digest_of(new / name) for name in snapshot.FILES},
        }
        (new / ABOUT).write_text(json.dumps(about))
        for path in (self._run.history, *new.rglob("*"), new):
            if not path.is_symlink():
                files.sync(path)
        new.rename(self._folder / f"checkpoint-{length:015d}")
        files.sync(self._folder)
        for path in older:
            shutil.rmtree(path)

    def restore(self, simulator: Simulator | Baseline) -> bool:
        """Puts a new simulator into the newest state, if there is one. Raises CliError before it changes a file."""
        found = _checkpoints(self._run)
        if not found:
            return False
        folder = found[-1]
        remedy = f"remove {self._folder} to begin at round 1"
        try:
            about = json.loads((folder / ABOUT).read_text())
            if about["format"] > snapshot.FORMAT:
                raise CliError(f"{folder} was written by Umbel {about['umbel']}; resume with that version, or {remedy}")
            damaged = [name for name, digest in about["sha256"].items() if digest_of(folder / name) != digest]
            if damaged:
                raise ValueError(f"{damaged[0]} is corrupt")
            state = snapshot.read(folder)
            changed = self._changed(about) or (
                "the model" if _shapes(state.layout) != _shapes(simulator.layout) else ""
            )
        except (OSError, ValueError, KeyError, TypeError) as error:
            raise CliError(f"{folder} cannot be read ({described(error)}); {remedy}") from error
        if changed:
            raise CliError(f"{self._run.path}: {changed} has changed since the checkpoint; undo that, or {remedy}")
        simulator.resume(state)
        _mirror(folder, self._run.path)
        os.truncate(self._run.history, about["history"])
        if self._plan.silos:
            self._complain("resumed: as after a restart of real silos, the clients' objects have lost their attributes")
        return True

    def remove(self) -> None:
        shutil.rmtree(self._folder, ignore_errors=True)

    def _origin(self) -> dict[str, Any]:
        """Returns what must be the same for a checkpoint to be valid. The job is taken as its file has it, since a
        later release knows more fields."""
        trace = self._plan.trace
        # Stored digests are those of plain YAML 1.1.
        manifest = document.read(self._run.job, "restore it", BoundedLoader)
        return {
            "job.yaml": _digest(json.dumps(manifest, sort_keys=True, default=str)),
            "the trace of the devices": _digest(trace.text()) if trace else "",
            "the partition of the data": self._partitions,
        }

    def _changed(self, about: dict[str, Any]) -> str:
        """Returns the name of something that is not as it was; empty if there is nothing. Paths may change."""
        both = SimulationSettings.model_validate(about["settings"]), self._plan.settings
        if len({settings.model_dump_json(exclude={"data": True, "device": {"trace"}}) for settings in both}) > 1:
            return "simulation.yaml"
        if self._run.history.stat().st_size < about["history"]:
            return "the history"
        return next((name for name, value in self._origin().items() if about["origin"][name] != value), "")


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()


def _shapes(layout: Layout) -> list[tuple[str, str, tuple[int, ...]]]:
    return [(tensor.name, tensor.dtype, tensor.shape) for tensor in layout.tensors]


@contextlib.contextmanager
def rewound_without_checkpoint(run: RunDirectory, note: Callable[[str], None]) -> Iterator[None]:
    """Removes what the rounds have left if there is no checkpoint that can be used, so that the simulation begins at
    round 1, and says so. After an exception it is there again."""
    found = _checkpoints(run)
    pickled = [folder for folder in found if (folder / PICKLE).exists()]
    results = [
        path for path in (run.history, run.initial_evaluation, *(run.path / name for name in COPIED)) if path.exists()
    ]
    left = pickled + results if found == pickled else pickled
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
    if run.history in left:
        why = (
            "its checkpoint is from a release before 0.4.0" if pickled else "it was stopped before its first checkpoint"
        )
        note(f"the simulation repeats its rounds from round 1, because {why}")


def _checkpoints(run: RunDirectory) -> list[Path]:
    return files.matching(run.server_state / "simulation", "checkpoint-*")


def _clear(folder: Path) -> None:
    for name in COPIED:
        if (folder / name).is_dir():
            shutil.rmtree(folder / name)
        (folder / name).unlink(missing_ok=True)


def _mirror(source: Path, target: Path) -> None:
    _clear(target)
    for name in COPIED:
        if files.is_dir(source / name):
            shutil.copytree(source / name, target / name, symlinks=True)
        elif files.exists(source / name):
            shutil.copyfile(source / name, target / name)
