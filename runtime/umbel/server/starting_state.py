"""The state with which a server starts: that of the last checkpoint, or the initial model of a new job."""

import sys
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from umbel.core.columns import first_state
from umbel.job import FederatedJob
from umbel.server.initial_model import InitialModelError, LoadedModel, initial_model
from umbel.server.spool.folder import SpoolFolder
from umbel.server.storage import earlier_job
from umbel.server.storage.checkpoint_store import CheckpointInfo, CheckpointStore
from umbel.server.storage.compatibility import check_compatible
from umbel.server.telemetry.logs import Log
from umbel.sizing.advice import advise_server_memory, check_server
from umbel.sizing.machine import disk_space
from umbel.tensors.layout import Array, Layout, matches

STAYS_HALF = (
    "spec.continueFrom: the model keeps the earlier job's types, although half precision can lose small updates; "
    "to train in the app's types, start a new job without it"
)


@dataclass(frozen=True)
class StartingState:
    """The model and the state with which a server starts.

    Attributes:
        down: The layout of the model.
        up: The layout of an update.
        model: The model's bytes, in the layout ``down``.
        round: The round that produced the model.
        info: The checkpoint that the model comes from, or None for a new job.
        state: The saved state of the round engine and the publication.
        skipped: The names of newer checkpoints that are damaged.
        spool: The job's spool, if it has one. ``model`` is then a mapped file in the spool.
        modules: As in `LoadedModel`. Empty if the app was not called.
        script_rounds: As in `LoadedModel`. None if the job resumes from a checkpoint of its own.
    """

    store: CheckpointStore
    down: Layout
    up: Layout
    model: NDArray[np.uint8]
    round: int = 0
    info: CheckpointInfo | None = None
    strategy_state: Mapping[str, Array] = field(default_factory=dict)
    state: dict[str, Any] = field(default_factory=dict)
    skipped: tuple[str, ...] = ()
    spool: SpoolFolder | None = None
    modules: Sequence[str] = ()
    script_rounds: int | None = None


async def starting_state(
    job: FederatedJob, store: CheckpointStore, paths: list[str], folders: Iterable[Path] = ()
) -> StartingState:
    """Loads the last checkpoint, or else creates the state of a new job.

    Args:
        paths: The folders from which the app is imported.
        folders: The folders in which a relative path to a model is looked up.

    Raises:
        InitialModelError, LayoutError, CheckpointError, ModelUriError: Each has a one-line message for the user.
    """
    spool = SpoolFolder(store.directory.parent / "spool") if job.spec.server.spool else None
    loaded = store.load(mapped=spool is not None)
    skipped = loaded.skipped if loaded else ()
    modules: Sequence[str] = ()
    script_rounds = None
    if loaded is None and job.spec.continue_from is not None:
        earlier = earlier_job.last_checkpoint(job)
        initial = await _initial_state(job, store, paths=paths, folders=folders, spool=spool, earlier=earlier[0].layout)
        initial_layout = initial.down
        modules = initial.modules
        script_rounds = initial.script_rounds
        del initial  # which frees its model
        earlier_job.take_over(job, initial_layout, *earlier, store)
        skipped = earlier[0].skipped
        del earlier  # which unmaps its files
        loaded = store.load(mapped=spool is not None)
    if loaded is not None:
        check_compatible(job, loaded)
        model = loaded.model
        if spool is not None:
            model = spool.mapped(len(model))
            model[:] = loaded.model
        return StartingState(
            store,
            down=loaded.layout,
            up=loaded.layout.update_layout(),
            model=model,
            round=loaded.info.round,
            info=loaded.info,
            strategy_state=loaded.strategy_state,
            state=loaded.state,
            skipped=skipped,
            spool=spool,
            modules=modules,
            script_rounds=script_rounds,
        )
    return await _initial_state(job, store, paths, folders, spool)


async def _initial_state(
    job: FederatedJob,
    store: CheckpointStore,
    paths: list[str],
    folders: Iterable[Path],
    spool: SpoolFolder | None,
    earlier: Layout | None = None,
) -> StartingState:
    """Creates the state of a new job from its initial model.

    Args:
        earlier: The layout of the job that this job continues.
    """
    space = disk_space(store.directory.parent)  # before the initial model's temporary files are in the spool
    initial = await initial_model(job, paths, folders, spool.path if spool else None)
    if earlier is not None:
        initial = _in_precision_of(earlier, initial, job.spec.model.local_parameters)
    arrays = _without_local(initial.arrays, job.spec.model.local_parameters)
    down = initial.layout(arrays)
    warning = check_server(job, down, space)
    if warning:
        Log()("may_not_fit", message=warning, advised_memory=advise_server_memory(job, down))
    model = spool.mapped(down.nbytes) if spool else down.empty()
    down.pack({t.name: arrays[t.name] for t in down.tensors}, model)
    state = first_state(initial.columns)
    start = StartingState(store, down, down.update_layout(), model, state=state, spool=spool)
    return replace(start, modules=initial.modules, script_rounds=initial.script_rounds)


def _in_precision_of(earlier: Layout, initial: LoadedModel, local: Iterable[str]) -> LoadedModel:
    """A job of an earlier release has the types of its initial file. Its stored state depends on that, so it stays."""

    def fits(model: LoadedModel) -> bool:
        return not earlier_job.difference(earlier, model.layout(_without_local(model.arrays, local)))

    model: LoadedModel | None = initial
    while model is not None and not fits(model):
        model = model.in_file_precision
    if model is not None and model is not initial:
        print(f"umbel: {STAYS_HALF}", file=sys.stderr)
    return model or initial


def _without_local(arrays: Mapping[str, Array], local: Iterable[str]) -> dict[str, Array]:
    """Returns ``arrays`` without the tensors that stay in the silos.

    Args:
        local: Patterns for the names of those tensors.

    Raises:
        InitialModelError: No tensor is left.
    """
    patterns = list(local)
    shared = {name: array for name, array in arrays.items() if not matches(name, patterns)}
    if arrays and not shared:
        raise InitialModelError("spec.model.localParameters: matches every tensor; at least one tensor must be shared")
    return shared
