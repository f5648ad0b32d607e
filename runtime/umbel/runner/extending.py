"""Lets ``umbel run --resume`` continue a run that has ended: with more rounds, or after a failure."""

import contextlib
import sys
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import numpy as np

from umbel.common import files
from umbel.common.contracts import failure_codes, job_states
from umbel.errors import CliError
from umbel.job import FederatedJob, resolve
from umbel.manifest.preparation import with_result
from umbel.manifest.read import with_rounds
from umbel.rounds.reasons import (
    DEADLINE_EXCEEDED,
    NOTHING_EVALUATED,
    PREFLIGHT_FAILED,
    SCRIPTS_ENDED,
    SOME_SCRIPTS_ENDED,
    TOO_MANY_ABANDONED,
)
from umbel.rounds.saved_state import SavedState
from umbel.runner.directory import RunDirectory
from umbel.sdk.data_names import file_metadata
from umbel.server.programs.preparation import kept_result
from umbel.server.storage import rewinding
from umbel.server.storage.checkpoint_store import CheckpointError, CheckpointStore, LoadedCheckpoint
from umbel.server.storage.compatibility import check_compatible
from umbel.server.storage.earlier_job import forget_failures
from umbel.server.storage.state_lock import StateLock, StateLocked

REMEDIABLE = (TOO_MANY_ABANDONED, PREFLIGHT_FAILED, NOTHING_EVALUATED, *failure_codes.CODES)
LONGER = "--rounds cannot extend a script's loop, so start a new run, with this run's model as spec.model.initial"


def extend(run: RunDirectory, total: int) -> dict[str, Any]:
    """Let the run go on until round ``total``, and return the engine's earlier state. It can be repeated after a crash.
    Raises CliError or JobError."""
    job, text = with_rounds(run.job, total)
    job = resolve(job)
    result = kept_result(run.server_state)
    if result is not None:
        job = with_result(job, result)
    if job.spec.privacy.differential_privacy is not None:
        fault = "spec.privacy.differentialPrivacy has divided its budget among the rounds that the run began with"
        raise CliError(f"--rounds {total}: {fault}; start a new run, which spends a separate budget")
    if job.spec.results.compare_with:
        fault = "spec.results.compareWith compares one model, after the rounds that the run began with"
        raise CliError(f"--rounds {total}: {fault}; start a new run")
    if run.model.exists() and not run.checkpoints():
        raise CliError(f"{run.server_state} has no checkpoint to continue; start a new run from {run.model}")
    with _checkpoints(run, job) as store:
        earlier = _reopen(store, job)
    files.replace(run.job, text)
    return earlier


def try_again(run: RunDirectory, job: FederatedJob) -> None:
    """Reopens a run that has failed for a cause that the user can remove, such as a full disk or a wrong file, or
    at a deadline that has been raised since."""
    state = _stored_state(run)
    saved = SavedState.from_json(state["engine"]) if state else SavedState()
    _refuse_replaced_constant(saved)
    has_time_again = saved.reason == DEADLINE_EXCEEDED and job.spec.active_deadline_seconds > saved.active_seconds
    if saved.reason not in REMEDIABLE and not has_time_again:
        return
    result = kept_result(run.server_state)
    if result is not None and not saved.committed and not has_time_again:
        raise CliError("spec.prepare: its result was computed from the data that the failed run used; start a new run")
    has_failed_at_end = saved.reason in failure_codes.CODES and saved.committed >= job.spec.rounds.total
    saved.outcome = ""
    saved.reason = ""
    saved.message = ""
    saved.abandoned = 0
    with _checkpoints(run, job if result is None else with_result(job, result)) as store:
        store.load(mapped=True)  # which selects the checkpoint to update
        state = {**forget_failures(state), "engine": saved.to_json()}
        if saved.is_closed or has_failed_at_end:
            state = rewinding.reopen_evaluation(state, run.server_state)
        store.update_state(state)


def _refuse_replaced_constant(saved: SavedState) -> None:
    """Scripts check their constants only in round 1, which a quorum of other silos may have committed."""
    code = failure_codes.CONSTANT_REPLACED
    if saved.reason == code.name:
        raise CliError(f"a run that has failed with {code.name} cannot be resumed; {code.remedy}")


def _stored_state(run: RunDirectory) -> dict[str, Any]:
    """Reads without the server's lock, since taking it counts as a start of the server."""
    if not run.checkpoints():
        return {}
    store = CheckpointStore(run.server_state / "checkpoints", run.facts.uid, sys.maxsize, read_only=True)
    try:
        loaded = store.load(mapped=True)
    except CheckpointError as error:
        raise CliError(str(error)) from error
    return loaded.state if loaded else {}


def count_trained_rounds(run: RunDirectory) -> int:
    """Returns the rounds of the run's checkpoint, without a closing round. A status has their number only if the server
    itself has ended the job."""
    state = _stored_state(run)
    saved = SavedState.from_json(state["engine"]) if state else SavedState()
    return saved.committed - saved.is_closed


def take_back(run: RunDirectory, job: FederatedJob, earlier: dict[str, Any]) -> None:
    """Gives a run that has gained no round its ``earlier`` end again."""
    with _checkpoints(run, job) as store:
        loaded = store.load(mapped=True)
        if loaded is not None and loaded.info.round == earlier["committed"]:  # or the scripts have closed it again
            store.update_state({**loaded.state, "engine": earlier})
    run.facts.outcome = earlier["outcome"]
    run.facts.reason = earlier["reason"]
    run.save()


@contextlib.contextmanager
def _checkpoints(run: RunDirectory, job: FederatedJob) -> Iterator[CheckpointStore]:
    try:
        lock = StateLock(run.server_state)
        try:
            about = file_metadata(job.spec.settings().common)
            yield CheckpointStore(run.server_state / "checkpoints", run.facts.uid, lock.epoch, about=about)
        finally:
            lock.release()
    except (StateLocked, CheckpointError) as error:
        raise CliError(str(error)) from error


def _reopen(store: CheckpointStore, job: FederatedJob) -> dict[str, Any]:
    """Remove the job's end from its checkpoint. Returns the engine's earlier state; empty if there is none."""
    loaded = store.load(mapped=True)
    if loaded is None:
        return {}
    check_compatible(job, loaded)
    saved = SavedState.from_json(loaded.state["engine"])
    _refuse_replaced_constant(saved)
    total = job.spec.rounds.total
    is_complete = saved.outcome == job_states.COMPLETE
    rewinds = is_complete and saved.is_closed
    if rewinds:
        loaded = _load_before_closing(store, loaded, job)
    if loaded is None or (is_complete and saved.reason in (SCRIPTS_ENDED, SOME_SCRIPTS_ENDED)):
        raise CliError(f"--rounds {total}: the scripts have ended after round {saved.committed}; {LONGER}")
    saved = SavedState.from_json(loaded.state["engine"])
    if total <= saved.committed:
        fault = f"the run is already at round {saved.committed}"
        raise CliError(f"--rounds {total}: {fault}; set the new total to {saved.committed + 1} or more")
    state = forget_failures(loaded.state) if saved.outcome == job_states.FAILED else loaded.state
    if saved.outcome:
        saved.reopen()
    saved.edits.pop("total", None)
    state = {**state, "engine": saved.to_json()}
    if rewinds:
        _replace_closing_round(store, replace(loaded, state=state))
    else:
        store.update_state(state)
    return dict(loaded.state["engine"])


def _load_before_closing(
    store: CheckpointStore, closed: LoadedCheckpoint, job: FederatedJob
) -> LoadedCheckpoint | None:
    """Returns the checkpoint before a closing round, with the run's end. None if the run must keep that round.

    Unlike spec.continueFrom, this overwrites the run. So a model that the closing round has chosen is given up only if
    the scripts are known to have more epochs.
    """
    end = SavedState.from_json(closed.state["engine"])
    before = rewinding.load_before_closing(store, closed, job)
    if before is None or not (end.cut_short or np.array_equal(before.model, closed.model)):
        return None
    saved = SavedState.from_json(before.state["engine"])
    saved = replace(saved, outcome=end.outcome, reason=end.reason, message=end.message)
    return replace(before, state={**before.state, "engine": saved.to_json()})


def _replace_closing_round(store: CheckpointStore, before: LoadedCheckpoint) -> None:
    """The history goes first: after a crash, a server restores its last lines from the checkpoint."""
    history = store.directory.parent / rewinding.HISTORY
    files.replace(history, rewinding.read_history_before_closing(history, before.info.round), durable=True)
    rewinding.forget_lost_best(before.state, store.directory.parent)  # the closing round's model may have replaced it
    store.save(before.info.round, before.model, before.layout, before.strategy_state, before.state)
