"""Finds the folders and images that deleted jobs have left on a machine or a Slurm cluster."""

import asyncio
import os
import shutil
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path

from umbel.common import files
from umbel_operator.agent.audit import entries
from umbel_operator.agent.audit.chain import Entry
from umbel_operator.agent.backends.container import engine
from umbel_operator.agent.pruning.hub_usage import HubUsage
from umbel_operator.agent.pruning.leftovers import (
    Leftover,
    deletion_times,
    describe_state,
    job_exists,
    reason_to_keep_state,
)
from umbel_operator.agent.pruning.newest_models import ModelCandidate, find_newest_models
from umbel_operator.agent.settings.site import SiteFile
from umbel_operator.agent.storage import directory
from umbel_operator.agent.storage.directory import BEGUN, OWNER, PRUNED, STATE, StateDirectory
from umbel_operator.agent.storage.image_files import list_image_files
from umbel_operator.agent.storage.pulled_images import PulledImage, read_pulled_images

MODEL = "model.safetensors"
# The files in a client's state that limit what its job may learn: budget counts, the unmasking journal, the blur
# secret, and the questions that were answered.
PRIVACY_FILES = (
    "budget.json",
    "participations.json",
    "sent-evaluation.json",
    "sums.jsonl",
    "blur-secret",
    "questions.jsonl",
)


def find_folders(state: StateDirectory, hubs: Sequence[HubUsage], recorded: Sequence[Entry]) -> Iterator[Leftover]:
    """Yields the state of the jobs that the hub does not have. Raises OSError."""
    deleted_at = deletion_times(recorded)
    candidates = []
    deleted = []
    for content in state.all() if files.exists(state.path / "clients") else ():
        if content.fault is not None:
            raise content.fault
        folder, owner = content.folder, content.owner
        if (folder / PRUNED).exists():
            continue
        since = None
        if not job_exists(owner, hubs):
            since = deleted_at.get(owner.job_uid, (folder / OWNER).stat().st_mtime)
            deleted.append((folder, owner, since))
        if os.path.lexists(folder / STATE / MODEL):
            candidates.append(ModelCandidate(owner, deleted_at=since, has_model_file=True))
    newest = find_newest_models(candidates, recorded)
    for folder, owner, since in deleted:
        yield Leftover(
            name=describe_state(owner),
            size=sum(map(_count_bytes, _removable_paths(folder))),
            since=since,
            keep_reason=reason_to_keep_state(owner, hubs),
            entry=entries.state_pruned(owner, since),
            remove=partial(asyncio.to_thread, _prune_folder, folder),
            has_newest_model=owner.job_uid in newest,
        )


def _removable_paths(folder: Path) -> list[Path]:
    paths: list[Path] = []
    for path in folder.iterdir():
        if path.name == STATE and _is_folder(path):
            paths += (inner for inner in path.iterdir() if inner.name not in PRIVACY_FILES)
        elif path.name not in (OWNER, BEGUN):
            paths.append(path)
    return paths


def _is_folder(path: Path) -> bool:
    """A link does not count, because the job's code may have pointed it at the silo's data."""
    return not path.is_symlink() and path.is_dir()


def _count_bytes(path: Path) -> int:
    try:
        if not _is_folder(path):
            return path.lstat().st_size
        return sum(Path(parent, name).lstat().st_size for parent, _, names in os.walk(path) for name in names)
    except PermissionError, FileNotFoundError:  # the job's code has protected it, or its client is still ending
        return 0


def _prune_folder(folder: Path) -> None:
    """Removes everything but the `PRIVACY_FILES`, and the folder itself if it has none."""
    directory.make_removable(folder)
    for path in _removable_paths(folder):
        if _is_folder(path):
            shutil.rmtree(path)
        else:
            path.unlink()
    if files.matching(folder / STATE, "*"):
        directory.write(folder / PRUNED, "")
    else:
        directory.remove_all(folder)


def find_images(state: StateDirectory, site: SiteFile, hubs: Sequence[HubUsage]) -> Iterator[Leftover]:
    """Yields the images that the agent has pulled with the site's engine. Raises OSError or EngineError."""
    if site.container is None:
        return
    program = site.container.program
    pulled_images = read_pulled_images(state.path, program)
    if pulled_images:
        engine.ask_abilities(program)  # a broken engine must not look like one without images
    needed = {image: f"job {job} uses it" for hub in hubs for image, job in hub.images.items()}
    needed |= dict.fromkeys(site.container.images.values(), "the site file refers to it")
    for pulled in pulled_images:
        stored = engine.inspect_image(program, pulled.image)
        if stored is None:
            continue
        keep_reason = needed.get(pulled.image, "")
        if not keep_reason and stored.has_containers:
            keep_reason = "a container uses it"
        elif not keep_reason and state.running_trials():
            keep_reason = "a trial is running"
        yield Leftover(
            name=f"image {pulled.image}",
            size=stored.size,
            since=pulled.time,
            keep_reason=keep_reason,
            entry=entries.image_pruned(pulled.image, pulled.time),
            remove=partial(asyncio.to_thread, _remove_image, pulled, state.path),
        )


def find_image_files(state: StateDirectory, site: SiteFile, hubs: Sequence[HubUsage]) -> Iterator[Leftover]:
    """Yields the images that the agent has pulled for Slurm jobs. Raises OSError."""
    needed = {image: f"job {job} uses it" for hub in hubs for image, job in hub.images.items()}
    named = site.slurm.container.images.values() if site.slurm and site.slurm.container else ()
    for file in list_image_files(state.path):
        keep_reason = "the site file refers to it" if str(file.path) in named else needed.get(file.image, "")
        if not keep_reason and state.running_trials():
            keep_reason = "a trial is running"
        since = file.name_file.stat().st_mtime
        yield Leftover(
            name=f"image {file.image}",
            size=sum(map(_count_bytes, file.contents())),
            since=since,
            keep_reason=keep_reason,
            entry=entries.image_pruned(file.image, since),
            remove=partial(asyncio.to_thread, file.remove),
        )


def _remove_image(pulled: PulledImage, state_dir: Path) -> None:
    engine.remove_image(pulled.program, pulled.image)
    pulled.forget(state_dir)
