"""Keeps the files that the job's code has saved, once the job has ended.

A pod's working directory is deleted with the pod, unless the job has spec.app.keepFiles. So the files are copied to the
state volume, after the final model and only as far as they leave room. On every other backend they are there already.
"""

import contextlib
import logging
import os
import shutil
import tempfile
from pathlib import Path

from umbel.client.environment import workdir
from umbel.common.contracts import kept_files

log = logging.getLogger("umbel.client")

RESERVED_BYTES = 16 << 20  # stay free for the client's log and records


def keep(state: Path, parent: Path) -> bool:
    """Returns whether all saved files are in ``state`` now.

    Args:
        parent: The folder that has the code's working directory.
    """
    if parent == state:
        is_kept = not _is_full(state)
        problem = "may be incomplete"
    else:
        # The newest file is most likely the code's result, and older ones its checkpoints.
        saved = sorted(workdir.list_saved(parent).items(), key=lambda item: _read_time(item[1]), reverse=True)
        lost = [name for name, file in saved if not _copy(file, state, name)]
        if len(lost) < len(saved):
            with contextlib.suppress(OSError):
                (state / workdir.NAME).symlink_to(kept_files.FOLDER)
        is_kept = not lost
        problem = f"are not all kept ({', '.join(lost[:3])}{', …' if lost[3:] else ''})"
    if not is_kept:
        remedy = "save fewer files, or raise state.size in the site file"
        log.error("%s has too little room, so the files that the code has saved %s; %s", state, problem, remedy)
    return is_kept


def _read_time(file: Path) -> int:
    try:
        return file.stat().st_mtime_ns
    except OSError:  # a child of the code may still be running
        return 0


def _copy(file: Path, state: Path, name: str) -> bool:
    """Returns whether the file is in the state now. Leaves no part of it there otherwise."""
    destination = state / kept_files.FOLDER / name
    temporary = state / kept_files.INCOMPLETE
    try:
        temporary.unlink(missing_ok=True)
        replaced_bytes = destination.stat().st_size if destination.is_file() else 0  # from an earlier pod
        if file.stat().st_size > shutil.disk_usage(state).free + replaced_bytes - RESERVED_BYTES:
            return False
        destination.parent.mkdir(parents=True, exist_ok=True)
        destination.unlink(missing_ok=True)
        shutil.copy2(file, temporary)
        temporary.replace(destination)
    except OSError:  # such as a quota, which the free space does not show
        with contextlib.suppress(OSError):
            temporary.unlink()
        return False
    return True


def _is_full(state: Path) -> bool:
    """Tries a write, since the free space does not show a quota."""
    try:
        with tempfile.TemporaryFile(dir=state) as file:
            file.write(os.urandom(workdir.FULL_BYTES))  # zeros might be compressed
    except OSError:
        return True
    return False
