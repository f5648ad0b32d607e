"""Presents a script to the participant as a client, so that every strategy, codec and protection works with it.

The script runs in a process of its own, and waits inside its loop between two tasks. A new process resumes from a
checkpoint. The best one is from the *top of the round*, where the loop's body begins: from there, no epoch that was
committed is repeated.
"""

import contextlib
import math
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np

from umbel.client.environment.user_process import StartedBy, UserProcess
from umbel.client.roles import Script, SharedModel
from umbel.client.scripts.data_checks import check_data
from umbel.client.scripts.job_checks import check_length, check_model, check_private_shapes, needs_optimizer_hooks
from umbel.client.scripts.process import FinalError, ScriptProcess, SpoiledModel
from umbel.client.scripts.sample import run_on_sample
from umbel.client.scripts.start import describe_start
from umbel.client.scripts.stores import ScriptStore
from umbel.client.storage import checkpoints
from umbel.common.contracts.script_command import DATA
from umbel.core.caller import NARROWED
from umbel.frameworks.common import dp_sgd_refusals
from umbel.manifest import strategies
from umbel.manifest.traits import Trait
from umbel.privacy.dp_sgd import DpSgd
from umbel.script.messages import (
    CORRECTION,
    MODEL,
    Answer,
    Checkpoint,
    JobConstants,
    LoopReached,
    Nothing,
    ScriptTask,
    Trained,
    Validated,
)
from umbel.script.weights import digest_of
from umbel.sdk.api import Client, Done, DoneAfterLateReport, Evaluation, Unsuitable, Unsupported, Update
from umbel.sdk.call import ScriptJob
from umbel.sdk.context import Context, call_of, changed
from umbel.sdk.reported_metrics import Remark, ScriptMetrics
from umbel.sdk.step_counter import StepCounter
from umbel.tensors.frozen import describe_sent
from umbel.tensors.layout import is_float, matches


@dataclass(frozen=True)
class ScriptSettings:
    """How one silo runs its script.

    Attributes:
        gpu_ranks: See `UserProcess`, also for ``first_gpu``.
        shared: Where a real silo has the parameters of each call.
        dp_sgd: Set if the job has differential privacy, which a script has to know at its start.
        restarts: For a trial: the script is started again after each training, and at the top of each round.
        only_tests: For a comparison: the script validates trained models, and ignores the checkpoints in their states.
        has_checks: See `JobConstants`, also for ``salt``.
        is_ending: See `ScriptProcess`.
    """

    started_by: StartedBy = StartedBy.SILO
    gpu_ranks: int = 1
    first_gpu: int = 0
    shared: SharedModel | None = None
    dp_sgd: DpSgd | None = None
    restarts: bool = False
    only_tests: bool = False
    has_checks: bool = False
    salt: int = 0
    is_ending: Callable[[], bool] = bool


class _TrialRestart(Exception):
    """Ends the script of a trial at the top of a round, where it has written the checkpoint in ``folder``."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder


class ScriptClient(Client):
    """The client of one silo in a job with spec.app.script. After a failure, the next task starts the script again.

    Attributes:
        checkpoint: The folder that the script has written last, or resumes from.
    """

    def __init__(self, script: Script, settings: ScriptSettings, store: ScriptStore) -> None:
        self.settings = settings
        self.checkpoint: Path | None = None
        self._script = script
        self._store = store
        self._process: ScriptProcess | None = None
        self._started: LoopReached | None = None
        # Those of the start and of an evaluation go with the next training.
        self._pending_remarks: tuple[Remark, ...] = ()
        self._version = -1  # of the newest model that the process has got; -1 if it has had no task
        self._last_training = (0, b"")  # the round of the last one, and the digest of its model
        self._waits_before_loop = False  # it has resumed at the top of a round, and has had no training since
        self._validates_initial = False  # the last task was the evaluation of the initial model
        self._resumed = False
        self._final_error: FinalError | None = None
        self._first_private: dict[str, Any] = {}  # as the script has made them, until a round of it is committed

    def close(self) -> None:
        if self._process is not None:
            self._process.close()
        self._process = None
        self._version = -1
        self.checkpoint = None
        self._store.remove_temporary()

    @property
    def model_settings(self) -> str:
        """Those with which this silo's script has built its model; empty before its start."""
        return self._started.settings if self._started else ""

    def num_examples(self, ctx: Context) -> int:
        """A silo counts before it joins, so another model is found before round 1."""
        started = self._started or self._ensure_process(ctx).started
        job = call_of(ctx).job
        if job is not None:
            shapes = started.model.shapes
            private = {name: shape for name, shape in shapes.items() if matches(name, job.local_parameters)}
            check_model(started, job, private | {tensor.name: tuple(tensor.shape) for tensor in job.model.tensors})
            call_of(ctx).report.remarks = self._pending_remarks  # so that they are shown before round 1
            self._remark_on_sent_frozen(started, ctx)
        return started.examples

    def check_dp_sgd(self, ctx: Context) -> str:
        """Returns a line about the noise. The script checks its trainer before it reaches its loop."""
        assert self.settings.dp_sgd is not None
        if self.settings.dp_sgd.declared_loss:
            raise dp_sgd_refusals.refusal(dp_sgd_refusals.OWN_LOOP)
        return (self._started or self._ensure_process(ctx).started).noise

    def fit(self, parameters: dict[str, Any], ctx: Context) -> Update:
        if 0 < ctx.rounds < ctx.round or ctx.role == "Evaluate":  # the attempt after the last round
            task = ScriptTask("finish", may_close=ctx.role != "Evaluate" and not call_of(ctx).closing_round)
            trained = self._ask(task, parameters, changed(ctx, round=ctx.round - 1))
        else:
            trained = self._ask(_describe_training(ctx), parameters, ctx)
        if isinstance(trained, Nothing):
            done = DoneAfterLateReport if trained.late_report else Done
            raise done("the script has ended", cut_short=trained.cut_short)
        assert isinstance(trained, Trained), "a training has no other answer"
        _report_training(trained, ctx)
        call_of(ctx).report.resumed = self._resumed
        self._add_checkpoint(trained, ctx)
        if self.settings.restarts:
            self.close()
        return Update(parameters, trained.metrics)

    def _add_checkpoint(self, trained: Trained, ctx: Context) -> None:
        self.checkpoint = trained.checkpoint.folder
        if not trained.closing:
            has_trainer = self._started is not None and self._started.has_trainer
            self._store.note_repeats_epoch(repeats=not (trained.counts_steps or has_trainer))
        lost_rounds = checkpoints.count_lost_rounds(ctx.state, ctx.round - 1)
        call_of(ctx).report.lost_rounds = lost_rounds
        ctx.state[checkpoints.REFERENCE] = checkpoints.reference_to(trained.checkpoint, ctx.round, lost_rounds)
        self._store.add(ctx.state, self.checkpoint, self.complete_checkpoint)

    def complete_checkpoint(self) -> None:
        """A silo has to call this after `fit`, before it stores the state. Raises ScriptFailed."""
        assert self._process is not None, "`fit` has succeeded"
        assert self.checkpoint is not None
        try:
            self._process.wait_until_saved()
            self._store.seal(self.checkpoint)
        except BaseException:
            self.close()
            raise

    def evaluate(self, parameters: dict[str, Any], ctx: Context) -> Evaluation:
        evaluated = self._ask(ScriptTask("evaluate"), parameters, ctx)
        self._pending_remarks += call_of(ctx).report.remarks
        if not isinstance(evaluated, Validated):
            raise Done("the script does not validate this model")
        if isinstance(evaluated.metrics, ScriptMetrics) and self._process:
            evaluated.metrics.may_be_averaged = self._process.started.has_trainer
        return Evaluation(*evaluated)

    def probe(self, parameters: dict[str, Any], ctx: Context) -> float:
        """Trains, and returns the loss that the script reports for a model of NaN; see `umbel.client.scripts.probe`.

        The result is NaN if there is none. Afterwards the client is good only for another probe.
        """
        try:
            if not (self.settings.has_checks and self._ensure_process(ctx).started.has_own_loop):
                return math.nan
            trained = self._ask(replace(_describe_training(ctx), probes=True), parameters, ctx)
            if not isinstance(trained, Trained) or trained.closing:
                return math.nan
            first_private = self._first_private
            self._first_private = {}
            for array in parameters.values():
                if is_float(array.dtype):
                    array[...] = math.nan
            evaluated = self._ask(ScriptTask("evaluate", probes=True), parameters, ctx)
            self._first_private = first_private
        except Unsupported:
            return math.nan
        return float(evaluated.metrics.get("loss", math.nan)) if isinstance(evaluated, Validated) else math.nan

    def finished(self, parameters: dict[str, Any], ctx: Context) -> None:
        """Lets a script that still waits, as one that was absent at the end, leave its loop and run to its end."""
        self._ask(ScriptTask("finish", plain_mean=True), parameters, ctx)  # a real silo is told no strategy here

    def _ask(self, task: ScriptTask, parameters: dict[str, Any], ctx: Context) -> Answer:
        """Passes a task to the script. After any failure its process is closed, so that the next task resumes."""
        assert self.settings.dp_sgd or not call_of(ctx).dp_sgd, "the script would send its own numbers"
        if self._final_error:
            raise self._final_error.with_traceback(None)
        if text := self._store.read_final_error(_get_job(ctx).uid):
            raise SpoiledModel(f"before this client's restart: {text}")
        try:
            try:
                return self._resume_and_ask(task, parameters, ctx, None)
            except _TrialRestart as restart:
                self._process = None
                self._version = -1
                self._pending_remarks = call_of(ctx).report.remarks
                return self._resume_and_ask(task, parameters, ctx, Checkpoint(restart.folder, at_top=True))
        except BaseException as error:
            if isinstance(error, FinalError):
                self._final_error = error
            self.close()
            if isinstance(error, SpoiledModel):
                self._store.note_final_error(_get_job(ctx).uid, str(error))
            raise

    def _resume_and_ask(
        self, task: ScriptTask, parameters: dict[str, Any], ctx: Context, saved: Checkpoint | None
    ) -> Answer:
        """Passes a task to a process that can do it: the running one, or a new one that resumes from a checkpoint."""
        version = ctx.round - 1 if task.kind == "train" else ctx.round
        self._close_if_unfit(task, version, parameters, ctx)
        resumes = self._version < 0 and checkpoints.has_checkpoint(ctx.state) and not self.settings.only_tests
        # A loop gets its checkpoint with a task, but a trainer needs it when its process starts.
        if resumes and self._process and self._process.started.has_trainer:  # it was started only to count its examples
            self.close()
        if resumes and saved is None:
            # At the job's end, the script has to pass through its loop, or the code after it would lack its variables.
            saved = self._store.choose(ctx.state, ctx.round, may_skip_to_top=task.kind != "finish")
            self.checkpoint = saved.folder
        process = self._ensure_process(ctx, saved)
        # A loop that resumes at the top only to evaluate has not run its body. Further evaluations do not change that.
        if saved or task.kind != "evaluate":
            is_at_top = bool(saved and saved.at_top and not process.started.has_trainer)
            self._waits_before_loop = is_at_top and task.kind == "evaluate"
        call_of(ctx).report.remarks = self._pending_remarks
        self._pending_remarks = ()
        if self._version < 0:
            shapes = {name: array.shape for name, array in parameters.items()}
            check_model(process.started, _get_job(ctx), shapes)
            if checkpoints.has_checkpoint(ctx.state):
                check_private_shapes(process.started, shapes)
            self._remark_on_sent_frozen(process.started, ctx)
        self._use_own_private(process, parameters, ctx)
        self._version = version
        self._resumed = self._resumed or resumes
        task = self._complete_task(replace(task, saved=saved, digest=digest_of(parameters.items())), ctx)
        if task.kind == "train":
            check_length(process.started.rounds, ctx)
            self._last_training = (task.round, task.digest)
        # A real silo's script reads the model from shared memory. Only the other tensors go through the pipe.
        shared = {tensor.name for tensor in self.settings.shared.layout.tensors} if self.settings.shared else ()
        others = {name: array for name, array in parameters.items() if name not in shared}
        tensors = {MODEL: others, CORRECTION: call_of(ctx).gradient_additions.correction or {}}
        return process.ask(
            task, tensors, partial(_copy_tensor, parameters), call_of(ctx).counter, partial(self._note_top, ctx)
        )

    def _close_if_unfit(self, task: ScriptTask, version: int, parameters: dict[str, Any], ctx: Context) -> None:
        """Ends the running process if it cannot do a task on the model of this version."""
        # If the server has gone back to an earlier checkpoint, the script's work is that of a model that is gone.
        if version < self._version or self._has_other_model(task, parameters, ctx):
            self.close()
        # A validation draws random numbers, and a trainer's callbacks count it. That of the initial model must not
        # change the training, so no process does both.
        validates_initial = task.kind == "evaluate" and version == 0 and ctx.role != "Evaluate"
        if self._version >= 0 and validates_initial != self._validates_initial:
            self.close()
        self._validates_initial = validates_initial
        if task.kind == "finish" and self._waits_before_loop:
            self.close()

    def _complete_task(self, task: ScriptTask, ctx: Context) -> ScriptTask:
        """Adds what all kinds of task have."""
        job = _get_job(ctx)
        has_use_for_top = (self._store.keeps_tops or self.settings.restarts) and not task.probes
        constants = JobConstants(
            metrics=list(job.ranges),
            local_parameters=job.local_parameters,
            starts_from_file=job.starts_from_file,
            has_masks=job.has_masks,
            keeps_best=call_of(ctx).keeps_best,
            secret=job.secret,
            salt=self.settings.salt,
            directions=job.directions,
            has_checks=self.settings.has_checks,
        )
        return replace(
            task,
            job=constants,
            round=ctx.round,
            rounds=ctx.rounds,
            published=dict(call_of(ctx).published),
            closing_round=call_of(ctx).closing_round,
            plain_mean=task.plain_mean or _is_plain_mean(ctx),
            wants_top=checkpoints.REFERENCE in ctx.state and has_use_for_top,
        )

    def _remark_on_sent_frozen(self, started: LoopReached, ctx: Context) -> None:
        """A script that resumes gets no notice: it cannot change the argument, and its checkpoint may unfreeze them."""
        resumes = checkpoints.has_checkpoint(ctx.state) or not self._store.is_empty()
        notice = describe_sent(_get_job(ctx).model, started.model.sent_frozen)
        if notice and ctx.role != "Evaluate" and not resumes:
            call_of(ctx).report.add(Remark("sent frozen", notice))

    def _has_other_model(self, task: ScriptTask, parameters: dict[str, Any], ctx: Context) -> bool:
        """Whether the task is a further attempt at the round that the script has trained, but with another model."""
        last_round, last_digest = self._last_training
        if task.kind != "train" or ctx.round != last_round or self._version < 0:
            return False
        self._use_first_private(parameters)
        return digest_of(parameters.items()) != last_digest

    def _note_top(self, ctx: Context, folder: Path) -> None:
        if self.settings.restarts:
            raise _TrialRestart(folder)
        self._store.note_top(ctx.state, ctx.round, folder)

    def _use_own_private(self, process: ScriptProcess, parameters: dict[str, Any], ctx: Context) -> None:
        """Replaces the private tensors of `initial`, which are the sample's, with those of this silo's script."""
        if checkpoints.has_checkpoint(ctx.state):
            self._first_private = {}
        elif self._version < 0 and (
            names := [name for name in parameters if matches(name, call_of(ctx).local_parameters)]
        ):
            process.ask(ScriptTask("initial", names=names), {}, self._first_private.__setitem__, StepCounter())
        self._use_first_private(parameters)
        call_of(ctx).first_private = {name: parameters[name].copy() for name in self._first_private}

    def _use_first_private(self, parameters: dict[str, Any]) -> None:
        for name, array in self._first_private.items():
            parameters[name] = array.astype(parameters[name].dtype)  # in a shape of its own

    def _ensure_process(self, ctx: Context, saved: Checkpoint | None = None) -> ScriptProcess:
        if self._process is None:
            if self._script.command.reads_data and ctx.dataset.path is None:
                remedy = f"specify it with --data {ctx.dataset.name}=PATH, or in the site file"
                raise Unsuitable(f"spec.app.args has {DATA}, but the dataset {ctx.dataset.name} has no path; {remedy}")
            settings = self.settings
            state = ctx.state_dir and ctx.state_dir.absolute()
            user_process = UserProcess(
                settings.started_by,
                silo=ctx.silo,
                state=state,
                gpu_ranks=settings.gpu_ranks,
                first_gpu=settings.first_gpu,
            )
            start = describe_start(self._script, ctx.dataset.path or Path(), ctx, user_process, settings.dp_sgd)
            start = start._replace(checkpoints=self._store.folder, resumed=saved, shared=settings.shared)
            process = ScriptProcess(start, state, settings.is_ending)
            if self._started is None:
                self._check_data(process, ctx)
            self._process = process
            self._started = self._process.started
            self._pending_remarks += self._process.remarks
        return self._process

    def _check_data(self, process: ScriptProcess, ctx: Context) -> None:
        """Ends the process and raises WrongResult if it reads the silo's data in another way than the sample."""
        settings = self.settings
        # Under differential privacy, a single row must not decide whether a real silo fails.
        is_private = settings.dp_sgd is not None and settings.started_by is StartedBy.SILO
        if not (settings.has_checks and self._script.command.reads_data and ctx.dataset.path) or is_private or ctx.rank:
            return
        alone = changed(ctx, world_size=1)
        with contextlib.ExitStack() as unless_passed:
            unless_passed.callback(process.close)
            check_data(
                process.started.data_use,
                data=ctx.dataset.path,
                sample=self._script.folder / self._script.command.sample,
                has_features=bool(ctx.data.features),
                use_of_sample=lambda: run_on_sample(self._script, alone, dp_sgd=settings.dp_sgd).data_use,
            )
            unless_passed.pop_all()


def _get_job(ctx: Context) -> ScriptJob:
    job = call_of(ctx).job
    assert job is not None, "a silo gets tasks only after it has joined"
    return job


def _describe_training(ctx: Context) -> ScriptTask:
    call = call_of(ctx)
    return ScriptTask(
        "train",
        share=call.counter.share,
        most_steps=call.counter.most_steps,
        strategy=ctx.strategy,
        parameters=dict(ctx.strategy_parameters),
        plain_rate=call.gradient_additions.plain_rate,
        watched=needs_optimizer_hooks(ctx),
        needs_steps=strategies.has(ctx.strategy, Trait.STEP_COUNTS),
    )


def _report_training(trained: Trained, ctx: Context) -> None:
    """Tells the caller about the training, as an adapter would have done during it."""
    call = call_of(ctx)
    if call.dp_sgd is not None:
        call.dp_sgd.noise_multiplier = trained.noise_multiplier
    call.gradient_additions.used = True
    call.gradient_additions.corrected = set(trained.corrected)
    if trained.done or trained.paused:
        call.counter.set_counts(trained.done, trained.planned or None)
    call.counter.stopped = trained.paused
    call.report.closing = trained.closing
    if trained.narrowed:
        call.report.add(Remark(NARROWED, f"{trained.narrowed!r} {NARROWED}"))


def _copy_tensor(parameters: Mapping[str, Any], name: str, array: Any) -> None:
    """The script's process has checked that both are integers, or neither."""
    np.copyto(parameters[name], array, casting="unsafe")


def _is_plain_mean(ctx: Context) -> bool:
    """Whether the next model is the weighted mean of the silos' weights."""
    whole_step = ctx.strategy_parameters.get("serverLearningRate", 1) == 1
    return strategies.has(ctx.strategy, Trait.PLAIN_MEAN) and whole_step and not _get_job(ctx).keeps_residuals
