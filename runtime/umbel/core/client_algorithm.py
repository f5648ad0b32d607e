"""Runs an algorithm's client-side logic for one task."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from functools import cached_property
from typing import Any

import numpy as np
from numpy.typing import NDArray

from umbel.aggregation.query import Floats, put_vector, tensors_of, vector_of
from umbel.algorithms.algorithm import SCALAR, AfterStep, Algorithm, Fit
from umbel.core import topk_error_feedback
from umbel.core.between_steps import Steering, StepRecorder
from umbel.core.caller import MODEL, UserTaskWorker
from umbel.core.silo_state import ADAPTER, ALGORITHM, PERSONAL, PERSONAL_ADAPTER, State, part, with_part
from umbel.core.task_batch import Bytes, TaskBatch, TrainedBatch, copies
from umbel.sdk.api import Unsuitable
from umbel.tensors import codecs
from umbel.tensors.difference import Difference
from umbel.tensors.layout import FLOATS


class SiloHalf:
    """The `Silo` that an algorithm's client-side logic sees during one task."""

    def __init__(self, algorithm: Algorithm, caller: UserTaskWorker, difference: Difference, batch: TaskBatch) -> None:
        self._algorithm = algorithm
        self._caller = caller
        self._difference = difference
        self._job = caller.job
        self._query = caller.job.query
        self._down = caller.job.model
        self._broadcast = batch.model
        self._batch = replace(batch, model=self._query.model_in(batch.model))
        self._count = len(batch.silos)
        self._untrained = [t.name for t in self._down.tensors if t.buffer or t.dtype not in FLOATS]
        self._errors = np.geterr()  # the user's code may have set that NumPy raises, but only for itself
        self._kept: dict[str, Any] = {}  # new parts of the state, each with one row for each client
        self._personal_adapters: dict[int, State] = {}  # by the client's place
        self._fits = 0
        self._failed: dict[int, str] = {}
        self._replies: Bytes | None = None
        self._trained: TrainedBatch | None = None

    def train(self, replies: Bytes) -> TrainedBatch:
        self._replies = replies
        name = self._job.algorithm
        replies[:, : self._query.reply.nbytes - self._query.up.nbytes] = 0  # the padding is sent too
        with np.errstate(all="ignore"):
            returned = self._algorithm.train(self) or {}
            if set(returned) != {*self._query.replies, *self._algorithm.scalar_replies}:
                raise Unsuitable(f"{name}: `train` returned {sorted(returned)}; return those of its `replies`")
            for key, vector in self._query.replies_in(replies).items():
                vector[:] = returned[key]
        if self._trained is None:
            raise Unsuitable(f"{name}: `train` has to call `silo.fit` once")
        for key in self._algorithm.scalar_replies:
            self._add_scalar(self._trained, key, returned[key])
        kept = self._kept.items()
        states = [
            {**state, **{key: rows[n, ...] for key, rows in kept}} for n, state in enumerate(self._trained.states)
        ]
        for place, arrays in self._personal_adapters.items():
            states[place] = dict(with_part(states[place], PERSONAL_ADAPTER, arrays))
        return replace(self._trained, models=replies[:0], replies=replies, states=[*states], failed=self._failed)

    def _add_scalar(self, trained: TrainedBatch, name: str, value: Floats) -> None:
        numbers = np.ravel(np.asarray(value, np.float64))
        if len(numbers) not in (1, self._count):
            fault = f"`train` returned {name!r} with shape {np.shape(value)}"
            raise Unsuitable(f"{self._job.algorithm}: {fault}; return one number for each client")
        for place, number in enumerate(np.broadcast_to(numbers, self._count).tolist()):
            trained.scalars[place] = {**trained.scalars[place], SCALAR + name: number}

    def own_models(self) -> Bytes:
        with np.errstate(all="ignore"):
            weights = self._algorithm.personal(self)
            return self._batch.model if weights is None else self._personal_models(weights)

    # ---- for the algorithm

    @cached_property
    def model(self) -> Floats:
        return vector_of(self._down, self._batch.model)

    @property
    def round(self) -> int:
        return self._batch.round

    @property
    def tensors(self) -> Mapping[str, slice]:
        return dict(self._query.tensor_slices)

    @cached_property
    def received(self) -> Mapping[str, Floats]:
        return {name: vector.astype(np.float64) for name, vector in self._query.broadcast_in(self._broadcast).items()}

    def get(self, name: str, default: Floats | float | None = None) -> Floats:
        key = ALGORITHM + name
        if key in self._kept:
            return np.array(self._kept[key], np.float64)
        kept = {place: state[key] for place, state in enumerate(self._batch.states) if key in state}
        first = np.zeros(self._query.size) if default is None else np.atleast_1d(default)
        found = np.empty((self._count, len(next(iter(kept.values()))) if kept else first.shape[-1]))
        found[:] = first
        for place, values in kept.items():
            found[place] = values
        return found

    def keep(self, name: str, value: Floats) -> None:
        rows = np.atleast_2d(value)
        self._kept[ALGORITHM + name] = np.broadcast_to(rows, (self._count, rows.shape[1])).astype(self._query.dtype)

    def fit(self, *, correction: Floats | None = None, mu: float | None = None, record: bool = False) -> Fit:
        if self._trained is not None or self._replies is None:
            raise Unsuitable(f"{self._job.algorithm}: only `train` may call `silo.fit`, and only once")
        batch = self._batch
        sparse = self._job.codec == codecs.TOPK
        if sparse:
            batch = replace(batch, model=topk_error_feedback.starting_points(self._job, batch))
        if correction is not None:
            rows = copies(self._down.empty(), self._count, self._down)
            put_vector(self._down, rows, np.asarray(correction))
            batch = replace(batch, correction=rows)
        if mu is not None:
            batch = replace(batch, parameters={**batch.parameters, "mu": mu}, anchor=batch.model if mu else None)
        recorder = StepRecorder(self._query, batch.model, self._count) if record else None
        trained = self._call(replace(batch, after_step=recorder))
        self._trained = trained
        updates = self._query.update_in(self._replies)
        self._difference.rows(
            trained.models, batch.model, trained.gradients, updates, buffer_values=batch.buffer_values
        )
        fit = self._outcome(trained, vector_of(self._query.up, updates))
        uncounted = set(np.flatnonzero(fit.steps == 0).tolist()) - self._failed.keys()
        if self._algorithm.needs_steps and uncounted and not self._caller.follows:
            remedy = "count them with `ctx.steps`"
            raise Unsuitable(f"{self._job.algorithm} needs the number of steps of each training; {remedy}")
        if sparse:
            topk_error_feedback.carry(self._job, updates, trained)
        return fit if recorder is None else replace(fit, paths=self._paths(recorder, trained, fit))

    def _paths(self, recorder: StepRecorder, trained: TrainedBatch, fit: Fit) -> list[list[Floats]]:
        paths = []
        follows = self._caller.follows
        for place, silo in enumerate(self._batch.silos):
            path, gap = recorder.path(place, vector_of(self._down, trained.models[place]))
            if gap and not follows and fit.steps[place, 0] > 1 and fit.change[place].any():
                self._caller.remark(silo, MODEL, f"{self._job.algorithm} {gap}", gap)
            paths.append(path)
        return paths

    def fit_personal(self, start: Floats, *, mu: float = 0.0, after_step: AfterStep | None = None) -> Fit:
        starts = self._personal_models(start)
        batch = self._batch
        parameters = {**batch.parameters, "mu": mu}
        anchor = batch.model if mu else None
        steering = Steering(self._query, starts, self._count, after_step) if after_step else None
        batch = replace(batch, model=starts, parameters=parameters, anchor=anchor, personal=True, after_step=steering)
        # The personal model has an optimizer and a schedule of its own, although the script has one object for both.
        states = [with_part(state, ADAPTER, part(state, PERSONAL_ADAPTER)) for state in batch.states]
        trained = self._call(replace(batch, states=states))
        self._personal_adapters = {place: part(state, ADAPTER) for place, state in enumerate(trained.states)}
        tensors = tensors_of(self._down, trained.models)
        self._kept |= {PERSONAL + name: tensors[name].copy() for name in self._untrained}
        ends = vector_of(self._down, trained.models)
        gradients = np.array(trained.gradients)[:, np.newaxis]
        begun = steering.weights if steering else vector_of(self._down, starts)
        return self._outcome(trained, np.where(gradients, -ends, ends - begun))

    def _call(self, batch: TaskBatch) -> TrainedBatch:
        """The trainings of a virtual client take equally long, and come one after the other."""
        algorithm = self._algorithm
        shares = [
            share if share >= 1 else min(1.0, max(0.0, share * algorithm.trainings - self._fits))
            for share in batch.shares
        ]
        self._fits += 1
        rate = algorithm.parameters[algorithm.plain_rate] if algorithm.plain_rate else None
        with np.errstate(**self._errors):
            trained = self._caller.fit(replace(batch, shares=shares, plain_rate=rate))
        self._failed = trained.failed | self._failed
        return trained

    def _outcome(self, trained: TrainedBatch, change: Floats) -> Fit:
        gradients = np.array(trained.gradients)
        steps = np.array(trained.done, np.float64)
        change[gradients] *= self._algorithm.rate
        steps[gradients] = 1
        untrained = self._left_alone(trained, change)
        return Fit(change, steps[:, np.newaxis], gradients[:, np.newaxis], untrained=untrained)

    def _left_alone(self, trained: TrainedBatch, change: Floats) -> NDArray[np.bool_] | bool:
        """Returns `Fit.untrained`. No change alone is not enough: at the optimum a trained tensor has none either."""
        places = self.tensors
        found = [(n, places[name]) for n, names in trained.uncorrected.items() for name in names & places.keys()]
        if not found:
            return False
        untrained = np.zeros(change.shape, np.bool_)
        for place, where in found:
            untrained[place, where] = not change[place, where].any()
        return untrained

    def _personal_models(self, weights: Floats) -> Bytes:
        """A personal model has buffers of its own, once it has been trained."""
        models = copies(self._batch.model, self._count, self._down)
        put_vector(self._down, models, np.asarray(weights))
        tensors = tensors_of(self._down, models)
        for name in self._untrained:
            for place, state in enumerate(self._batch.states):
                tensors[name][place] = state.get(PERSONAL + name, tensors[name][place])
        return models
