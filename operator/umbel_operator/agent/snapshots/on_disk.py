"""Takes a snapshot in a process of its own, which goes on if the agent ends. Every function can raise OSError.

snapshot/           in the folder of a client or a trial
  attempt.json      the dataset and the agent's run. The process holds a lock on it, and ends when it is removed.
  outcome.json      the process's answer, which it writes last
  details.json      more fields of that answer, if an agent of 0.8 to 0.10 has taken the snapshot
  snapshot.parquet  or snapshot.csv
"""

import contextlib
import fcntl
import json
import os
import shutil
import subprocess
import sys
import threading
import time
from dataclasses import replace
from pathlib import Path
from typing import IO

from umbel.common.contracts.snapshot_types import STEM
from umbel_operator.agent.settings.site import SiteFile
from umbel_operator.agent.values import snapshot_messages, snapshot_state
from umbel_operator.agent.values.snapshot_messages import SnapshotFault, SnapshotRequest, TakenSnapshot
from umbel_operator.agent.values.snapshot_state import SnapshotState

FOLDER = "snapshot"
ATTEMPT = "attempt.json"
OUTCOME = "outcome.json"
END_SECONDS = 10.0  # how long a removal waits for the process


def start_snapshot(parent: Path, dataset: str, request: SnapshotRequest, earlier: SnapshotFault | None = None) -> None:
    """Removes the previous snapshot, and starts a detached process that takes a new one.

    Args:
        earlier: The last attempt's error, which remains the reported outcome while this attempt runs.
    """
    remove_snapshot(parent)
    folder = parent / FOLDER
    folder.mkdir(mode=0o700)
    request = replace(request, outcome_file=OUTCOME, while_exists=ATTEMPT)
    record = {
        "dataset": dataset,
        "agentRun": snapshot_state.AGENT_RUN,
        "earlier": earlier and snapshot_messages.encode_outcome(earlier),
    }
    with (folder / ATTEMPT).open("x") as attempt:
        fcntl.flock(attempt, fcntl.LOCK_EX)  # the process inherits the lock
        json.dump(record, attempt)
        attempt.flush()
        os.fsync(attempt.fileno())
        process = subprocess.Popen(
            [sys.executable, "-P", "-m", snapshot_messages.MODULE],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,  # a driver might print the password
            cwd=folder,
            env={**os.environ, snapshot_messages.REQUEST_VARIABLE: request.text()},
            pass_fds=[attempt.fileno()],
            start_new_session=True,
        )
    threading.Thread(target=process.wait, daemon=True).start()  # so that it does not stay a zombie


def with_empty_snapshot(site: SiteFile, dataset: str, parent: Path) -> SiteFile:
    """Puts an empty file where a job would have its snapshot, so that its mount can be probed without a query."""
    database = snapshot_state.database_of(site, dataset)
    if database is None:
        return site
    path = parent / FOLDER / f"{STEM}.{database.format}"
    path.parent.mkdir(mode=0o700)
    path.touch()
    path.chmod(0o644)
    return snapshot_state.with_snapshot(
        site, dataset, TakenSnapshot(path.name, digest="", rows=0, taken_at="", query_digest=""), path=str(path)
    )


def observe_snapshot(parent: Path) -> SnapshotState | None:
    """Returns None if there is nothing of a snapshot."""
    folder = parent / FOLDER
    try:
        with (folder / ATTEMPT).open() as attempt:
            is_running = _is_locked(attempt)
            record = json.load(attempt)
        changed_at = folder.stat().st_mtime
    except FileNotFoundError, ValueError:  # a start or a removal may have been cut short
        return SnapshotState(dataset="") if folder.exists() else None
    outcome = snapshot_messages.decode_outcome(record["earlier"] or "") if is_running else _read_outcome(folder)
    return SnapshotState(record["dataset"], record["agentRun"], is_running, outcome, changed_at)


def remove_snapshot(parent: Path) -> None:
    """Ends the process, if it runs, and removes all its files."""
    folder = parent / FOLDER
    with contextlib.suppress(FileNotFoundError), (folder / ATTEMPT).open() as attempt:
        (folder / ATTEMPT).unlink()
        deadline = time.monotonic() + END_SECONDS
        while _is_locked(attempt) and time.monotonic() < deadline:
            time.sleep(0.05)
    with contextlib.suppress(FileNotFoundError):
        shutil.rmtree(folder)


def _read_outcome(folder: Path) -> snapshot_messages.Outcome:
    outcome = snapshot_messages.decode_outcome(
        _read_if_present(folder / OUTCOME), _read_if_present(folder / snapshot_messages.DETAILS_FILE)
    )
    if isinstance(outcome, TakenSnapshot) and not (folder / outcome.file).exists():
        return SnapshotFault("the snapshot's file was removed", is_temporary=True)
    return outcome or snapshot_messages.INTERRUPTED


def _read_if_present(path: Path) -> str:
    try:
        return path.read_text("utf-8", "replace")
    except FileNotFoundError:
        return ""


def _is_locked(file: IO[str]) -> bool:
    try:
        fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    return False
