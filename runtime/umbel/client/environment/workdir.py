"""Gives a client a writable working directory of its own, in which relative paths still find the files that they named.

A client needs one if it is started in a read-only directory, as in a pod, or if UMBEL_WORKDIR_SOURCE names the
directory to read from, as under `umbel run` and in Apptainer. So does a client whose job has spec.app.keepFiles. Any
other client stays where it was started.
"""

import contextlib
import logging
import os
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

from umbel.client.environment.overlay import COPIED_BYTES, Overlay
from umbel.client.reporting import notices
from umbel.common.contracts.kept_files import KEEP_VARIABLE

log = logging.getLogger("umbel.client")

SOURCE = "UMBEL_WORKDIR_SOURCE"
NAME = "umbel-work"
FULL_BYTES = 1 << 20  # a volume with less free space counts as full

_entered: tuple[str, str] | None = None  # the arguments of `enter`, with which a child process can do the same


def keeps_files() -> bool:
    return os.environ.get(KEEP_VARIABLE) == "1"


def warn_of_loss(parent: Path, state: Path) -> None:
    """For a working directory that ends with its pod. Call it after `provided`, which leaves only saved files."""
    if (parent / NAME).exists() and not (state / NAME).exists():  # which it does once they were copied
        log.warning("the files that the job's code has saved are deleted with this pod; spec.app.keepFiles keeps them")


def list_saved(parent: Path) -> dict[str, Path]:
    """Returns the files that the code has saved in the working directory below ``parent``, by their relative paths."""
    overlay = _overlay(parent)
    return {str(path.relative_to(overlay.path)): path for path in overlay.list_written()}


def warn_if_full(state: Path) -> None:
    """For a failure of the user's code. Libraries have errors of their own for a full disk, which may not name it."""
    with contextlib.suppress(OSError):
        if keeps_files() and shutil.disk_usage(state).free < FULL_BYTES:
            log.error("%s is full; save fewer files in the job's code, or raise state.size in the site file", state)


def is_read_only() -> bool:
    return not os.access(".", os.W_OK)


@contextlib.contextmanager
def provided(parent: Path, *, alone: bool) -> Iterator[str]:
    """Prepares a working directory at ``parent``/umbel-work, if the client needs one.

    Args:
        alone: Whether no other rank or attempt uses the directory, so that links and copies can be removed at the end.

    Yields:
        The argument for `enter`, which is empty if no directory is needed.
    """
    if not os.path.isdir(os.environ.get(SOURCE, "")) and not is_read_only() and not keeps_files():
        yield ""
        return
    with _prepared(_overlay(parent), parent, alone=alone):
        yield str(parent)


@contextlib.contextmanager
def for_child(parent: Path, *, shared: bool, alone: bool = True) -> Iterator[tuple[str, str]]:
    """Prepares a working directory for a child process, and yields the arguments for `enter`.

    Args:
        shared: Whether the child gets this process's own working directory, if there is one.
        alone: See `provided`.
    """
    if _entered and shared:
        yield _entered
        return
    overlay = _overlay(parent, _entered[1] if _entered else "")
    with _prepared(overlay, parent, alone=alone):
        yield str(parent), str(overlay.source)


@contextlib.contextmanager
def _prepared(overlay: Overlay, parent: Path, *, alone: bool) -> Iterator[None]:
    link = parent / NAME
    if alone:
        overlay.prune()  # what a killed client has left may be out of date
    parent.mkdir(parents=True, exist_ok=True)
    with contextlib.suppress(FileExistsError):
        link.symlink_to(overlay.path.relative_to(overlay.root.parent))
    try:
        yield
    finally:
        if alone:
            overlay.prune()
            if not link.exists():
                link.unlink(missing_ok=True)


def enter(parent: str, source: str = "") -> None:
    """Moves this process into the working directory below ``parent``, for the rest of its life."""
    global _entered
    if not parent:
        return
    overlay = _overlay(Path(parent), source)
    _entered = os.path.abspath(parent), str(overlay.source)
    # On a state volume, copies of the job's checkpoints must leave room for the state.
    overlay.root.mkdir(parents=True, exist_ok=True)
    overlay.fill(min(COPIED_BYTES, shutil.disk_usage(parent).free // 4) if keeps_files() else None)
    shared = next((path for path in overlay.uncopied if os.access(path, os.W_OK)), None)
    if shared:
        text = f"{shared} is too large to be copied for each silo; do not save a checkpoint under its name"
        notices.Notices(Path(parent)).tell(notices.MODEL, text)
        log.warning(text)
    os.chdir(overlay.path)
    os.environ["PWD"] = str(overlay.path)
    sys.addaudithook(overlay.audit)


def _overlay(parent: Path, source: str = "") -> Overlay:
    named = source or os.environ.get(SOURCE, "")
    return Overlay(Path(named) if os.path.isdir(named) else Path.cwd(), parent / f".{NAME}")
