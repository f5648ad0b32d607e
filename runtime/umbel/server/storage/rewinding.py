"""Takes back the last step of a job that has ended, so that it can go on: a closing round, or a failed evaluation."""

import json
from collections.abc import Callable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np

from umbel.aggregation.release import MISSING_SILO
from umbel.common import files
from umbel.job import FederatedJob
from umbel.rounds.saved_state import SavedState
from umbel.server.storage import tensors
from umbel.server.storage.checkpoint_store import CheckpointStore, LoadedCheckpoint

HISTORY = "history.jsonl"


def load_before_closing(store: CheckpointStore, closed: LoadedCheckpoint, job: FederatedJob) -> LoadedCheckpoint | None:
    """Returns the checkpoint from which scripts can train on after a closing round, or None. Raises CheckpointError.

    Under secure aggregation, a silo unmasks only one sum for a round and a model. So the closing round's number stays
    used, which is only possible if that round has left the model as it was.
    """
    before = store.load(mapped=True, before=closed.info.round)
    if before is None:
        return None
    saved = forget_script_ends(SavedState.from_json(before.state["engine"]))
    if job.spec.privacy.secure_aggregation is not None:
        if not np.array_equal(before.model, closed.model):
            return None
        saved = replace(saved, committed=closed.info.round, evaluated=closed.info.round, attempt=0)
        before = replace(before, info=closed.info)
    return replace(before, state={**before.state, "engine": saved.to_json()})


def forget_script_ends(saved: SavedState) -> SavedState:
    return replace(saved, closing_asked=False, closing_round=0, restored_round=0, without_best=0, late_report=False)


def read_history_before_closing(path: Path, last_round: int) -> bytes:
    """Returns the lines of the history without that of a closing round after ``last_round``."""
    return _read_history(path, without=lambda record: "closing" in record and record["round"] > last_round)


def forget_lost_best(state: dict[str, Any], state_folder: Path) -> bool:
    """Removes the best model from a checkpoint's state if its file is gone or corrupt, and returns whether it was."""
    best = state.get("board", {}).get("best")
    if not best:
        return False
    path = state_folder / "best" / Path(best["path"]).name
    if files.is_file(path) and best["digest"] == f"sha256:{tensors.digest_of(path)}":
        return False
    state["board"] = {**state["board"], "best": {}}
    return True


def reopen_evaluation(state: Mapping[str, Any], state_folder: Path) -> dict[str, Any]:
    """Returns a state in which the last round awaits its evaluation again, and removes that round from the history.

    An evaluation that has released a value stands, since a second one could reveal the silos that the first one lacked.
    """
    saved = SavedState.from_json(state["engine"])
    records = state.get("board", {}).get("rounds", [])
    own = [record for record in records if record["round"] == saved.committed and record["outcome"] == "Committed"]
    if saved.awaiting or not own or any(map(_has_results, own)):
        return dict(state)
    history = state_folder / HISTORY
    files.replace(history, _read_history(history, without=lambda record: record == own[-1]), durable=True)
    saved = replace(saved, awaiting=True, evaluated=min(saved.evaluated, saved.committed - 1))
    board = {**state["board"], "rounds": [record for record in records if record is not own[-1]]}
    return {**state, "engine": saved.to_json(), "pending": own[-1], "board": board}


def _has_results(record: Mapping[str, Any]) -> bool:
    groups = [record.get("external", {}), *record.get("bySilo", {}).values()]
    # Test silos that show no metric may have published their results when the job ended.
    has_tests = record.get("external", {}).get("silos") and record.get("withheld", {}).get(MISSING_SILO)
    has_pooled = record["evaluate"] or record.get("heldBack") or record.get("subgroups") or has_tests
    return bool(has_pooled) or any(group.get("metrics") for group in groups)


def _read_history(path: Path, without: Callable[[Any], bool]) -> bytes:
    def is_kept(line: bytes) -> bool:
        try:
            return not without(json.loads(line))
        except ValueError:  # a full disk has cut it off, which `History` repairs
            return True

    return b"".join(line for line in path.read_bytes().splitlines(keepends=True) if is_kept(line))
