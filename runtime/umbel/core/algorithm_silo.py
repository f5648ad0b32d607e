"""Runs an algorithm's client-side logic for one task.

The participant calls `AlgorithmSilo.train`, which calls `Algorithm.train`. That calls back: `get` and `keep` for its
state, and `fit` or `fit_personal` for the user's training. SCAFFOLD, for example, gets its control variate, fits with
a correction, and keeps the new variate.

The algorithm sees the trained weights as float64 vectors, with one row for each client. This module converts between
those and the model's bytes.
"""

from collections.abc import Mapping
from dataclasses import replace
from functools import cached_property
from typing import Any

import numpy as np
from numpy.typing import NDArray

from umbel.aggregation.query import Floats, put_vector, tensors_of, vector_of
from umbel.algorithms.algorithm import SCALAR, AfterStep, Algorithm, Fit
from umbel.core import topk_error_feedback
from umbel.core.between_steps import StepOverride, StepRecorder
from umbel.core.caller import MODEL, Caller
from umbel.core.silo_state import ADAPTER, ALGORITHM, PERSONAL, PERSONAL_ADAPTER, State, part, with_part
from umbel.core.task_batch import Bytes, FailedCall, TaskBatch, TrainedBatch, copies
from umbel.sdk.api import Unsuitable
from umbel.tensors import codecs
from umbel.tensors.difference import Difference
from umbel.tensors.layout import FLOATS


class AlgorithmSilo:
    """The `Silo` that an algorithm's client-side logic sees during one task."""

    def __init__(self, algorithm: Algorithm, caller: Caller, difference: Difference, batch: TaskBatch) -> None:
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
        self._user_errstate = np.geterr()  # if the user has made NumPy raise, that applies only to the user's code
        self._new_state: dict[str, Any] = {}  # new parts of the state, each with one row for each client
        self._personal_adapters: dict[int, State] = {}  # by the client's index
        self._fits_done = 0
        self._failed: dict[int, FailedCall] = {}
        self._replies: Bytes | None = None
        self._trained: TrainedBatch | None = None

    def train(self, replies: Bytes) -> TrainedBatch:
        """Runs the algorithm's `train`, and writes each client's update and further vectors into ``replies``."""
        self._replies = replies
        name = self._job.algorithm
        replies[:, : self._query.reply.nbytes - self._query.up.nbytes] = 0  # the padding is sent too
        with np.errstate(all="ignore"):
            returned = self._algorithm.train(self) or {}
            if set(returned) != {*self._query.replies, *self._algorithm.scalar_replies}:
                raise Unsuitable(
                    f"{name}: `train` returned {sorted(returned)}; return the names listed in its `replies`"
                )
            for key, vector in self._query.replies_in(replies).items():
                vector[:] = returned[key]
        if self._trained is None:
            raise Unsuitable(f"{name}: `train` has to call `silo.fit` once")
        for key in self._algorithm.scalar_replies:
            self._add_scalar(self._trained, key, returned[key])
        states = self._build_next_states(self._trained)
        return replace(self._trained, models=replies[:0], replies=replies, states=states, failed=self._failed)

    def _build_next_states(self, trained: TrainedBatch) -> list[State]:
        """Returns each client's state after `fit`, together with its row of whatever the algorithm keeps."""
        states: list[State] = []
        for index, state in enumerate(trained.states):
            algorithm_state = {key: rows[index, ...] for key, rows in self._new_state.items()}
            states.append({**state, **algorithm_state})
        for index, arrays in self._personal_adapters.items():
            states[index] = with_part(states[index], PERSONAL_ADAPTER, arrays)
        return states

    def _add_scalar(self, trained: TrainedBatch, name: str, value: Floats) -> None:
        numbers = np.ravel(np.asarray(value, np.float64))
        if len(numbers) not in (1, self._count):
            fault = f"`train` returned {name!r} with shape {np.shape(value)}"
            raise Unsuitable(f"{self._job.algorithm}: {fault}; return one number per client")
        for index, number in enumerate(np.broadcast_to(numbers, self._count).tolist()):
            trained.scalars[index] = {**trained.scalars[index], SCALAR + name: number}

    def get_personal_models(self) -> Bytes:
        """Returns each client's personal model, or the global model if the algorithm has none."""
        with np.errstate(all="ignore"):
            weights = self._algorithm.personal(self)
            return self._batch.model if weights is None else self._build_personal_models(weights)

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
        if key in self._new_state:
            return np.array(self._new_state[key], np.float64)
        # Clients that take part for the first time have stored nothing, and get the default.
        stored = {index: state[key] for index, state in enumerate(self._batch.states) if key in state}
        initial = np.zeros(self._query.size) if default is None else np.atleast_1d(default)
        width = len(next(iter(stored.values()))) if stored else initial.shape[-1]
        rows = np.empty((self._count, width))
        rows[:] = initial
        for index, values in stored.items():
            rows[index] = values
        return rows

    def keep(self, name: str, value: Floats) -> None:
        rows = np.atleast_2d(value)
        rows = np.broadcast_to(rows, (self._count, rows.shape[1]))
        self._new_state[ALGORITHM + name] = rows.astype(self._query.dtype)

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
        trained = self._call_user_fit(replace(batch, after_step=recorder))
        self._trained = trained
        # The updates, trained weights − starting point, are written straight into the replies.
        updates = self._query.update_in(self._replies)
        self._difference.rows(
            trained.models, batch.model, trained.gradients, updates, buffer_values=batch.buffer_values
        )
        fit = self._make_fit(trained, vector_of(self._query.up, updates))
        without_steps = set(np.flatnonzero(fit.steps == 0).tolist()) - self._failed.keys()
        if self._algorithm.needs_steps and without_steps and not self._caller.follows:
            remedy = "count them with `ctx.steps`"
            raise Unsuitable(f"{self._job.algorithm} needs the number of steps of each training; {remedy}")
        # This comes last, because the algorithm has to see the dense change in ``fit``.
        if sparse:
            topk_error_feedback.sparsify(self._job, updates, trained)
        return fit if recorder is None else replace(fit, paths=self._collect_paths(recorder, trained, fit))

    def _collect_paths(self, recorder: StepRecorder, trained: TrainedBatch, fit: Fit) -> list[list[Floats]]:
        paths = []
        follows = self._caller.follows
        for index, silo in enumerate(self._batch.silos):
            path = recorder.get_path(index, vector_of(self._down, trained.models[index]))
            # After a single step, or without any change, the final weights say all that a path would.
            if not path and not follows and fit.steps[index, 0] > 1 and fit.change[index].any():
                notice = recorder.explain_missing_path(index)
                self._caller.remark(silo, MODEL, f"{self._job.algorithm} {notice}", notice)
            paths.append(path)
        return paths

    def fit_personal(self, start: Floats, *, mu: float = 0.0, after_step: AfterStep | None = None) -> Fit:
        starts = self._build_personal_models(start)
        batch = self._batch
        parameters = {**batch.parameters, "mu": mu}
        anchor = batch.model if mu else None
        override = StepOverride(self._query, starts, self._count, after_step) if after_step else None
        batch = replace(batch, model=starts, parameters=parameters, anchor=anchor, personal=True, after_step=override)
        # The personal model has an optimizer and a schedule of its own, although the script has one object for both.
        states = [with_part(state, ADAPTER, part(state, PERSONAL_ADAPTER)) for state in batch.states]
        trained = self._call_user_fit(replace(batch, states=states))
        self._personal_adapters = {index: part(state, ADAPTER) for index, state in enumerate(trained.states)}
        tensors = tensors_of(self._down, trained.models)
        self._new_state |= {PERSONAL + name: tensors[name].copy() for name in self._untrained}
        ends = vector_of(self._down, trained.models)
        gradients = np.array(trained.gradients)[:, np.newaxis]
        # If the algorithm has replaced the weights after a step, it has accounted for the change up to there.
        last_set = override.weights if override else vector_of(self._down, starts)
        return self._make_fit(trained, np.where(gradients, -ends, ends - last_set))

    def _call_user_fit(self, batch: TaskBatch) -> TrainedBatch:
        """Runs one of the algorithm's trainings.

        Those of a virtual client take equally long, and come one after the other. With two trainings and time for
        0.75 of its work, it does all of the first, and 0.75 × 2 − 1 = half of the second.
        """
        algorithm = self._algorithm
        shares = [
            share if share >= 1 else min(1.0, max(0.0, share * algorithm.trainings - self._fits_done))
            for share in batch.shares
        ]
        self._fits_done += 1
        rate = algorithm.parameters[algorithm.plain_rate] if algorithm.plain_rate else None
        with np.errstate(**self._user_errstate):
            trained = self._caller.fit(replace(batch, shares=shares, plain_rate=rate))
        self._failed = trained.failed | self._failed
        return trained

    def _make_fit(self, trained: TrainedBatch, change: Floats) -> Fit:
        gradients = np.array(trained.gradients)
        steps = np.array(trained.done, np.float64)
        # A client that has returned a gradient counts as having made one step of SGD.
        change[gradients] *= self._algorithm.rate
        steps[gradients] = 1
        untrained = self._find_untrained(trained, change)
        return Fit(change, steps[:, np.newaxis], gradients[:, np.newaxis], untrained=untrained)

    def _find_untrained(self, trained: TrainedBatch, change: Floats) -> NDArray[np.bool_] | bool:
        """Returns a mask of the weights that are frozen in each client. SCAFFOLD sets their control variate to zero.

        A frozen tensor has not changed, and its gradients were not corrected. The first alone is not enough: at the
        optimum, a trained tensor does not change either.
        """
        slices = self.tensors
        uncorrected = []
        for index, names in trained.uncorrected.items():
            uncorrected += [(index, slices[name]) for name in names & slices.keys()]
        if not uncorrected:
            return False
        untrained = np.zeros(change.shape, np.bool_)
        for index, tensor in uncorrected:
            untrained[index, tensor] = not change[index, tensor].any()
        return untrained

    def _build_personal_models(self, weights: Floats) -> Bytes:
        """Returns whole models with these weights. Their buffers are the global model's until they are trained."""
        models = copies(self._batch.model, self._count, self._down)
        put_vector(self._down, models, np.asarray(weights))
        tensors = tensors_of(self._down, models)
        for name in self._untrained:
            for index, state in enumerate(self._batch.states):
                tensors[name][index] = state.get(PERSONAL + name, tensors[name][index])
        return models
