"""Calls the methods of the user's client, and checks what comes back.

The user's code may raise, return the wrong type, leave the model unchanged, or ignore what the algorithm needs. Found
late, such a mistake is a wrong model. So every call of `fit`, `evaluate` and `training_loss` goes through this module,
which explains the mistake where it happens.

It promises the user's code a fresh working copy of the model, and random seeds that depend only on the job, the round
and the silo. It promises the rest of Umbel that a result has the model's layout and only finite weights.

A real silo and a simulation each have a subclass of `UserTaskWorker`. It says where the client object, its context and
its time come from, and who is told about a fault.
"""

from __future__ import annotations

import contextlib
import math
from abc import ABC, abstractmethod
from collections.abc import Mapping
from functools import partial
from typing import Any

import numpy as np

from umbel.aggregation.query import put_vector, vector_of
from umbel.core import example_dp, proximal_notice, silo_state
from umbel.core.silo_state import USER, State
from umbel.core.task_batch import Bytes, JoinedJob, Measurement, TaskBatch, TrainedBatch, row
from umbel.core.working_copy import WorkingCopy, kept_arrays
from umbel.sdk import reported_metrics
from umbel.sdk.api import Client, Done, Evaluation, ReturnError, Unsuitable, Update
from umbel.sdk.context import Context
from umbel.sdk.gradient_terms import GradientTerms
from umbel.sdk.seeding import Seeds, seed_each, seeds_of
from umbel.sdk.steps import Progress

TRAINING_LOSS = "training_loss"  # the scalar's name in the protocol
# What a remark is about.
METRIC = "metric"
MODEL = "model"

NOTHING = "the round closes before the first step was finished, so there is nothing to send"
UNCHANGED = (
    "the model came back from training unchanged; train the one that the client's code gets, or return the trained copy"
)
NO_STEP = (
    "the model came back from training unchanged, and no optimizer has made a step. A GradScaler skips steps until its "
    "scale has fallen: make it once, or lower its init_scale. Without one, check that `train` trains the model it gets"
)
STAYS = "stays in the silo: DP-SGD releases only metrics to which spec.metrics gives a min and a max"
NARROWED = (
    "came back from training in half precision, but the job's model is wider, so small updates are lost; train in the "
    "job's type, or convert the file of spec.model.initial to that of your model"
)
PRIVATE_GRADIENT = (
    "a private tensor in `Update.from_gradients` is kept as it is given; give its new value, and not its gradient"
)


class Unfinished(ReturnError):
    """The time ran out, and the finished steps cannot be sent. The user's code is not at fault."""


class UserTaskWorker(ABC):
    """The one place that calls the methods of the user's client, and checks their results.

    ``working`` is a buffer for the model that the user's code gets. ``follows`` is true at a client's further ranks,
    whose results are ignored. ``in_place`` is true if there is only one client, whose trained model stays in
    ``working``.
    """

    in_place = False
    published: Mapping[str, float] = {}  # the last value of each metric, if the job has a script

    def __init__(self, job: JoinedJob, working: Bytes, *, follows: bool = False) -> None:
        self.job = job
        self.working = working
        self.follows = follows
        self._copy = WorkingCopy(job.model, job.local_parameters, working, working)
        self._learns = False  # a training has changed the model

    @abstractmethod
    def client(self, silo: str) -> Client: ...

    @abstractmethod
    def context(self, silo: str, fields: dict[str, Any]) -> Context:
        """``fields``: those that belong to the call."""

    @abstractmethod
    def progress(self, share: float) -> Progress: ...

    @abstractmethod
    def remark(self, silo: str, kind: str, text: str, about: str) -> None:
        """Tells people something once for each ``about``."""

    @abstractmethod
    def fault(self, method: str, error: BaseException) -> str:
        """Returns why one client has no result, or raises if the others cannot go on."""

    def fit(self, batch: TaskBatch) -> TrainedBatch:
        """Trains one model for each client."""
        models = self.working[np.newaxis] if self.in_place else self.job.model.rows(len(batch.silos))
        trained = TrainedBatch.before(batch, models)
        for place, seeds in enumerate(seeds_of(self.job.seed, batch.round, batch.silos)):
            try:
                self._fit(batch, place, seeds, trained)
            except (Exception, SystemExit) as error:
                if not (batch.personal and isinstance(error, Unfinished)):
                    trained.failed[place] = self.fault("fit", error)
                self.working[:] = row(batch.model, place)
            if not self.in_place:
                models[place] = self.working
        return trained

    def _fit(self, batch: TaskBatch, place: int, seeds: Seeds, into: TrainedBatch) -> None:
        """Leaves the trained model in the working copy."""
        silo = batch.silos[place]
        share = batch.shares[place] if batch.shares else 1.0
        progress = self.progress(share)
        app = self.client(silo)
        if batch.personal and (share <= 0 or progress.stop_here()):
            raise Unfinished(NOTHING)
        terms = GradientTerms(self._views(batch.anchor, place), self._views(batch.correction, place), batch.plain_rate)
        parameters, context = self.arguments(batch, place, progress, terms)
        if batch.after_step is not None:
            terms.after_step = partial(batch.after_step, place)
            progress.after_step = partial(terms.after_step, parameters)
        seed_each(*seeds)
        try:
            update = app.fit(parameters, context)
        except Done:
            self.pass_on(silo, progress)
            raise
        except Exception as error:
            if progress.stopped and progress.nothing_done:  # the code was not prepared for a loader without batches
                raise Unfinished(NOTHING) from error
            raise
        progress.close()
        self.pass_on(silo, progress)
        if not self.follows:
            self._take(update, context, batch, place, into)
        elif self.job.algorithm and isinstance(update, Update):  # it has to decide as on the first rank
            into.gradients[place] = update.gradients
            with contextlib.suppress(ReturnError):
                self._copy.take(update, silo_state.private(batch.state(place)))
        into.done[place] = progress.done
        into.planned[place] = progress.planned
        if terms.correction and not into.gradients[place]:
            into.uncorrected[place] = terms.uncorrected
        if progress.partial and not progress.planned:
            into.cut_short.add(place)
        if progress.resumed:
            into.resumed.add(place)
        if progress.closing:
            into.closing.add(place)
        if progress.columns:
            into.columns[place] = progress.columns

    def pass_on(self, silo: str, progress: Progress) -> None:
        for about, text in progress.remarks:
            self.remark(silo, MODEL, text, about)

    def _take(self, update: Update, context: Context, batch: TaskBatch, place: int, into: TrainedBatch) -> None:
        if not isinstance(update, Update):
            raise ReturnError(f"`fit` returned {type(update).__name__}; return umbel.Update(parameters, metrics=…)")
        silo = batch.silos[place]
        state = batch.state(place)
        if context._dp_sgd is not None and context._dp_sgd.noise_multiplier is None:
            raise Unsuitable(example_dp.NOT_ENSURED)
        metrics = {} if self.job.noise else self.measured(silo, "fit", update.metrics)
        private = silo_state.private(state) if state else state
        kept = self._copy.take(update, private)
        if self._copy.narrowed:
            self.remark(silo, MODEL, f"{self._copy.narrowed!r} {NARROWED}", NARROWED)
        if context._progress.nothing_done:
            raise Unfinished(NOTHING)
        if update.gradients:
            if not private.keys().isdisjoint(update.parameters):
                self.remark(silo, MODEL, PRIVATE_GRADIENT, PRIVATE_GRADIENT)
            if context._terms.needed and not context._terms.used:
                self._add_terms(batch, place)
        else:
            self.require_used(context._terms, "fit")
            if proximal_notice.is_ignored(context.strategy_parameters):
                self.remark(silo, MODEL, f"`fit` {proximal_notice.IGNORED}", proximal_notice.IGNORED)
        if not self._learns:  # one that has learned everything may come back unchanged
            self._learns = update.gradients or not self._copy.is_unchanged() or _differ(kept, private)
            if not self._learns:
                self.remark(silo, MODEL, NO_STEP if context._progress.optimizers_idle else UNCHANGED, UNCHANGED)
        if state or context.state:
            into.states[place] = silo_state.with_part(
                {**state, **kept}, USER, kept_arrays(context.state, copy=self._reuses_state(batch))
            )
        into.scalars[place] = metrics
        into.gradients[place] = update.gradients

    def _add_terms(self, batch: TaskBatch, place: int) -> None:
        """Adds the algorithm's terms to a gradient at the starting point."""
        down = self.job.model
        gradient = vector_of(down, self.working)
        if batch.correction is not None:
            gradient += vector_of(down, row(batch.correction, place))
        if batch.anchor is not None:
            distance = vector_of(down, row(batch.model, place)) - vector_of(down, row(batch.anchor, place))
            gradient += batch.parameters["mu"] * distance
        put_vector(down, self.working, gradient)

    def require_used(self, terms: GradientTerms, method: str) -> None:
        if terms.needed and not terms.used:
            remedy = "create umbel.Proximal there, and add its `gradient` to yours"
            raise Unsuitable(f"`{method}` ignores what {self.job.algorithm} adds to the gradients; {remedy}")

    def training_losses(self, batch: TaskBatch) -> list[float | str]:
        """Returns each client's loss on its training data, or why it has none."""
        found: list[float | str] = []
        for place, seeds in enumerate(seeds_of(self.job.seed, batch.round, batch.silos)):
            try:
                app = self.client(batch.silos[place])
                seed_each(*seeds)
                loss = app.training_loss(*self.arguments(batch, place, Progress()))
                number = reported_metrics.valid_metrics({TRAINING_LOSS: loss}, {})[0].get(TRAINING_LOSS, math.nan)
                if not (math.isfinite(number) or self.follows):
                    raise ReturnError(f"`training_loss` returned {loss!r}; the strategy needs a finite number")
                found.append(number)
            except (Exception, SystemExit) as error:
                found.append(self.fault("training_loss", error))
        return found

    def evaluate(self, batch: TaskBatch) -> list[Measurement | str]:
        """Returns the metrics of each client, or why it has none."""
        found: list[Measurement | str] = []
        for place, seeds in enumerate(seeds_of(self.job.seed, batch.round, batch.silos)):
            try:
                found.append(self._evaluate(batch, place, seeds))
            except (Exception, SystemExit) as error:
                found.append(self.fault("evaluate", error))
        return found

    def _evaluate(self, batch: TaskBatch, place: int, seeds: Seeds) -> Measurement:
        app = self.client(batch.silos[place])
        seed_each(*seeds)
        progress = self.progress(1.0)
        found = app.evaluate(*self.arguments(batch, place, progress))
        if self.follows:
            return Measurement(1, {})
        if not isinstance(found, Evaluation):
            name = type(found).__name__
            raise ReturnError(f"`evaluate` returned {name}; return umbel.Evaluation(num_examples, metrics)")
        examples = reported_metrics.as_count(found.num_examples) or 0
        if examples < 1:
            raise ReturnError(f"`evaluate` counted {found.num_examples!r} examples; 1 or more make an evaluation")
        metrics = self.measured(batch.silos[place], "evaluate", found.metrics)
        if self.job.noise is not None and not batch.central:
            measured = metrics
            metrics = example_dp.noised(
                self.job.noise, self.job.ranges, examples, metrics, batch.round, batch.silos[place]
            )
            for name in example_dp.withheld(measured, metrics):
                self.remark(batch.silos[place], METRIC, f"`evaluate`: {name} {STAYS}", f"{name} {STAYS}")
        return Measurement(examples, metrics, columns=progress.columns)

    def arguments(
        self, batch: TaskBatch, place: int, progress: Progress, terms: GradientTerms | None = None
    ) -> tuple[dict[str, Any], Context]:
        """Returns a new working copy with the private parameters, and the context."""
        state = batch.state(place)
        self._copy.model = row(batch.model, place)
        fields: dict[str, Any] = {
            "round": batch.round,
            "strategy_parameters": proximal_notice.for_client(batch.parameters),
            "state": silo_state.part(state, USER, copy=self._reuses_state(batch)) if state else {},
            "_progress": progress,
            "_terms": terms or GradientTerms(),
            "_local_parameters": self.job.local_parameters,
            "_job": self.job,
            "_published": self.published,
        }
        if self.job.weight or self.job.weights or self.job.single_updates:
            fields["_weight"] = self.job.weights.get(batch.silos[place], self.job.weight)
            fields["_single_updates"] = self.job.single_updates
        if self.job.noise is not None and not batch.central:
            fields["_dp_sgd"] = example_dp.dp_sgd(self.job.noise, self.job.ranges)
        parameters = self._copy.parameters(silo_state.private(state) if state else state)
        return parameters, self.context(batch.silos[place], fields)

    def _reuses_state(self, batch: TaskBatch) -> bool:
        """Whether another call will see the same arrays. A real silo reads them for each task, and then stores them."""
        return not self.in_place or bool(self.job.algorithm) or batch.training_loss

    def measured(self, silo: str, method: str, returned: object) -> dict[str, float]:
        found, remarks = reported_metrics.valid_metrics(returned, self.job.ranges, method)
        if method == "evaluate" and not (found or remarks):
            remarks = [reported_metrics.NOTHING]
        for about, text in remarks:
            self.remark(silo, METRIC, f"`{method}`: {text}", f"{method} {about}")
        return found

    def _views(self, rows: Bytes | None, place: int) -> Mapping[str, Any] | None:
        return None if rows is None else self.job.model.views(row(rows, place))


def _differ(kept: State, before: State) -> bool:
    return any(not np.array_equal(kept[name], array) for name, array in before.items())
