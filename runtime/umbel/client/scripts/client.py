"""Presents a script to the participant as a client, so that every strategy, codec and protection works with it.

The script runs in a process of its own, and waits inside its loop between two tasks. A new process resumes from a
checkpoint. The best one is from the *top of the round*, where the loop's body begins: from there, no epoch that was
committed is repeated.
"""

import contextlib
import os
import shutil
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import numpy as np

from umbel.client.environment.user_process import StartedBy, UserProcess
from umbel.client.reporting import first_task
from umbel.client.scripts.process import FinalError, ScriptProcess, SpoiledModel
from umbel.client.scripts.start import ScriptStart, SharedModel
from umbel.client.storage import checkpoints
from umbel.client.storage.tensor_files import DamagedState
from umbel.common.contracts import failure_report
from umbel.common.contracts.failure_codes import UNKNOWN_LOOP_LENGTH
from umbel.common.contracts.script_command import DATA, ScriptCommand
from umbel.common.contracts.script_length import UNCAPPED
from umbel.core.caller import NARROWED
from umbel.frameworks.common import dp_sgd_refusals
from umbel.manifest import strategies
from umbel.manifest.traits import Trait
from umbel.privacy.dp_sgd import DpSgd
from umbel.script.checkpoint import new_folder, writing
from umbel.script.errors import TRAIN_FROZEN
from umbel.script.messages import (
    CORRECTION,
    MODEL,
    Answer,
    Checkpoint,
    LoopReached,
    ModelDescription,
    Nothing,
    RankPlace,
    ScriptTask,
    Trained,
    Validated,
)
from umbel.script.privacy import ScriptPrivacy
from umbel.script.weights import digest_of
from umbel.sdk.api import (
    Buffer,
    Client,
    Done,
    DoneAfterLateReport,
    Evaluation,
    Frozen,
    Tensors,
    Unsuitable,
    Unsupported,
    Update,
    WrongResult,
)
from umbel.sdk.call import ScriptJob
from umbel.sdk.context import Context, call_of, changed
from umbel.sdk.reported_metrics import Remark
from umbel.sdk.step_counter import StepCounter
from umbel.tensors.frozen import ScriptFrozen, describe_sent
from umbel.tensors.layout import matches
from umbel.tensors.placeholder import is_placeholder


class OtherModel(Unsuitable):
    """The error that the script has made another model in this silo than the job has."""

    failure = failure_report.MODEL


class _TrialRestart(Exception):
    """Ends the script of a trial at the top of a round, where it has written the checkpoint in ``folder``."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder


class ScriptClient(Client):
    """The client of a job with spec.app.script. After a failure, the next task starts the script again.

    Args:
        paths: The job's folders. The script is looked for in them, and then in those of PYTHONPATH, as in an image.

    Raises:
        Unsuitable: The script is in none of these.
    """

    started_by = StartedBy.SILO
    gpu_ranks = 1  # see `UserProcess`
    simulated_silos: Sequence[str] = ()  # they take the machine's GPUs in this order
    shared: SharedModel | None = None  # where a real silo has the parameters of each call
    restarts = False  # for a trial: the script is started again after each training, and at the top of each round
    only_tests = False  # for a comparison: it validates trained models, and ignores the checkpoints in their states
    dp_sgd: DpSgd | None = None  # if the job has differential privacy; a script has to know that at its start
    keeps_best = False  # the job has spec.model.keep
    stored: Collection[str] = ()  # the tensors of a stopped simulation's model, which travel even if they are frozen
    reported: Validated | None = None  # on the sample, by a script that calls only `report`
    sample_rounds: int | None = 0  # `LoopReached.rounds` of the script of `initial`
    imported: Sequence[str] = ()  # the files of the modules that the script of `initial` has imported

    def __init__(self, command: ScriptCommand, paths: Iterable[str]) -> None:
        self._command = command
        self._paths = [os.path.abspath(path) for path in paths]
        folder = command.folder_among(self._paths)
        if folder is None:
            raise Unsuitable(f"file {command.script} not found; specify a path relative to the manifest's folder")
        self._folder = folder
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
        self.lost_rounds = 0  # at the last training; see `count_lost_rounds`
        self.checkpoint: Path | None = None  # the folder that the script has written last, or resumes from
        self._temporary: Path | None = None  # the folder of checkpoints to which no state refers
        self._first_private: dict[str, Any] = {}  # as the script has made them, until a round of it is committed

    def close(self) -> None:
        if self._process is not None:
            self._process.close()
        self._process = None
        self._version = -1
        self.checkpoint = None
        if self._temporary is not None:
            shutil.rmtree(self._temporary, ignore_errors=True)

    # ---- at the server

    def initial(self, ctx: Context) -> Tensors:
        """Runs the script on the sample, up to its loop. A silo's own initial model could reveal its data."""
        arrays = Tensors()

        def take(started: LoopReached, name: str, array: Any) -> None:
            if name not in started.frozen or self._is_in_job(started.model, name, ctx):
                arrays[name] = array
            else:  # only the type and the shape are kept, so that this process holds no copy of a backbone
                stand_in = np.broadcast_to(np.zeros((), array.dtype), array.shape)
                arrays[name] = Frozen(stand_in, started.frozen[name])

        process = self._ask_on_sample(ScriptTask("initial"), ctx, take)
        model = process.started.model
        self._initial = model
        self._has_trainer = process.started.has_trainer
        arrays |= {name: Buffer(arrays[name]) for name in model.buffers}
        for names in model.tied:
            if isinstance(arrays[names[0]], Frozen):
                arrays |= dict.fromkeys(names, arrays[names[0]])
        arrays.tied = [names for names in model.tied if len(names) > 1]
        arrays.addresses = model.addresses or {}
        arrays.settings = process.started.settings
        self.reported = process.started.reported
        self.imported = process.started.imported
        self.sample_rounds = process.started.rounds
        return arrays

    def _is_in_job(self, model: ModelDescription, name: str, ctx: Context) -> bool:
        """Whether the values of a frozen weight are needed, since it is private or a stopped simulation has sent it."""
        names = next(names for names in model.tied if name in names)
        return any(alias in self.stored or matches(alias, call_of(ctx).local_parameters) for alias in names)

    def describe_frozen(self, frozen_bytes: int) -> ScriptFrozen:
        """Call it after `initial`, with the size of the frozen weights that it has returned."""
        model = self._initial
        is_checkpointed = self._has_trainer and not model.send_frozen
        return ScriptFrozen(model.send_frozen, sorted(model.sent_frozen), frozen_bytes if is_checkpointed else 0)

    def use_model(self, ctx: Context, function: Callable[[Any], None]) -> None:
        """Runs the script as `initial` does, and calls ``function`` with its `Weights` in the script's process."""
        self._ask_on_sample(ScriptTask("initial", use_model=function), ctx, lambda *_: None)

    def _ask_on_sample(
        self, task: ScriptTask, ctx: Context, take: Callable[[LoopReached, str, Any], None]
    ) -> ScriptProcess:
        """Returns the process, which is closed."""
        sample = self._folder / self._command.sample
        if not sample.exists():
            raise Unsuitable(f"spec.app.sample: {sample} not found; specify a path relative to the manifest's folder")
        try:
            with contextlib.closing(self._start(sample, ctx, UserProcess(StartedBy.SERVER), None)) as process:
                take_array = partial(take, process.started)
                process.ask(task, {}, take_array, StepCounter())
                # A script without a loop runs to its end, so that a second `report` is found before the job starts.
                if reported := process.started.reported:
                    own = {name: float(value) for name, value in reported.metrics.items()}
                    process.ask(ScriptTask("finish", metrics=list(own), published=own), {}, take_array, StepCounter())
        except Unsupported as error:
            raise Unsuitable(f"spec.app.script: {error}") from None
        return process

    def check_job(self, job: Context) -> None:
        """The manifest's checks have done this."""

    def check_model(self, job: Context, zeros: object) -> None:
        """Checks that the job's strategy can train the model that `initial` has returned.

        Raises:
            Unsuitable: The strategy needs a torch module, and the script has none. Or nothing ends its loop.
        """
        _check_length(self.sample_rounds, job)
        if _needs_optimizer_hooks(job) and self._initial.addresses is None:
            raise Unsuitable(f"spec.app.script: {job.strategy} needs a torch module; use FedAvg, or `federate`")

    def check_initial_evaluation(self) -> None:
        """Checks that the script, which `initial` has run, can evaluate the initial model.

        Raises:
            Unsuitable: The script has no trainer.
        """
        if not self._has_trainer:
            raise Unsuitable(
                "spec.evaluation.initial: a script with `rounds` has no validation before its first epoch; remove "
                "this field, and evaluate the initial model in a separate job with spec.rounds.total: 0, or use a "
                "trainer with `attach`"
            )

    # ---- in a silo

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
            _check_model(started, job, private | {tensor.name: tuple(tensor.shape) for tensor in job.model.tensors})
            call_of(ctx).report.remarks = self._pending_remarks  # so that they are shown before round 1
            self._remark_on_sent_frozen(started, ctx)
        return started.examples

    def check_dp_sgd(self, ctx: Context) -> str:
        """Returns a line about the noise. The script checks its trainer before it reaches its loop."""
        assert self.dp_sgd is not None
        if self.dp_sgd.declared_loss:
            raise dp_sgd_refusals.refusal(dp_sgd_refusals.OWN_LOOP)
        return (self._started or self._ensure_process(ctx).started).noise

    def fit(self, parameters: dict[str, Any], ctx: Context) -> Update:
        additions = call_of(ctx).gradient_additions
        counter = call_of(ctx).counter
        task = ScriptTask(
            "train", share=counter.share, most_steps=counter.most_steps, watched=_needs_optimizer_hooks(ctx)
        )
        task = replace(task, strategy=ctx.strategy, parameters=dict(ctx.strategy_parameters))
        task = replace(task, needs_steps=strategies.has(ctx.strategy, Trait.STEP_COUNTS))
        if 0 < ctx.rounds < ctx.round or ctx.role == "Evaluate":  # the attempt after the last round
            task = ScriptTask("finish", may_close=ctx.role != "Evaluate" and not call_of(ctx).closing_round)
            trained = self._ask(task, parameters, changed(ctx, round=ctx.round - 1))
        else:
            trained = self._ask(replace(task, plain_rate=additions.plain_rate), parameters, ctx)
        if isinstance(trained, Nothing):
            done = DoneAfterLateReport if trained.late_report else Done
            raise done("the script has ended", cut_short=trained.cut_short)
        assert isinstance(trained, Trained), "a training has no other answer"
        if (dp_sgd := call_of(ctx).dp_sgd) is not None:
            dp_sgd.noise_multiplier = trained.noise_multiplier
        additions.used = True
        additions.corrected = set(trained.corrected)
        if trained.done or trained.paused:
            counter.set_counts(trained.done, trained.planned or None)
        counter.stopped = trained.paused
        counter.report.resumed = self._resumed
        counter.report.closing = trained.closing
        if trained.narrowed:
            counter.report.add(Remark(NARROWED, f"{trained.narrowed!r} {NARROWED}"))
        self.checkpoint = trained.checkpoint.folder
        if self.started_by is StartedBy.SILO and ctx.state_dir and ctx.rank == 0 and not trained.closing:
            has_trainer = self._started is not None and self._started.has_trainer
            checkpoints.note_repeats_epoch(ctx.state_dir, repeats=not (trained.counts_steps or has_trainer))
        self.lost_rounds = checkpoints.count_lost_rounds(ctx.state, ctx.round - 1)
        ctx.state[checkpoints.PACKED] = checkpoints.NOT_PACKED
        ctx.state[checkpoints.REFERENCE] = checkpoints.reference_to(trained.checkpoint, ctx.round, self.lost_rounds)
        if self.started_by is StartedBy.SIMULATION:
            self.complete_checkpoint()
            ctx.state[checkpoints.PACKED] = checkpoints.pack(self.checkpoint)
            checkpoints.remove_others(self.checkpoint.parent, [self.checkpoint.name])
        if self.restarts:
            self.close()
        return Update(parameters, trained.metrics)

    def complete_checkpoint(self) -> None:
        """A silo has to call this after `fit`, before it stores the state. Raises ScriptFailed."""
        assert self._process is not None, "`fit` has succeeded"
        assert self.checkpoint is not None
        try:
            self._process.wait_until_saved()
            if self.started_by is StartedBy.SILO:
                with writing(self.checkpoint):
                    checkpoints.seal(self.checkpoint)
        except BaseException:
            self.close()
            raise

    def evaluate(self, parameters: dict[str, Any], ctx: Context) -> Evaluation:
        evaluated = self._ask(ScriptTask("evaluate"), parameters, ctx)
        self._pending_remarks += call_of(ctx).report.remarks
        if not isinstance(evaluated, Validated):
            raise Done("the script does not validate this model")
        return Evaluation(*evaluated)

    def finished(self, parameters: dict[str, Any], ctx: Context) -> None:
        """Lets a script that still waits, as one that was absent at the end, leave its loop and run to its end."""
        self._ask(ScriptTask("finish", plain_mean=True), parameters, ctx)  # a real silo is told no strategy here

    def _ask(self, task: ScriptTask, parameters: dict[str, Any], ctx: Context) -> Answer:
        """Passes a task to the script. After any failure its process is closed, so that the next task resumes."""
        assert self.dp_sgd or not call_of(ctx).dp_sgd, "the script would send its own numbers"
        if self._final_error:
            raise self._final_error.with_traceback(None)
        state_dir = ctx.state_dir if self.started_by is StartedBy.SILO else None
        if state_dir and (text := checkpoints.read_final_error(state_dir, _get_job(ctx).uid)):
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
            if state_dir and isinstance(error, SpoiledModel):
                checkpoints.note_final_error(state_dir, _get_job(ctx).uid, str(error))
            raise

    def _resume_and_ask(
        self, task: ScriptTask, parameters: dict[str, Any], ctx: Context, saved: Checkpoint | None
    ) -> Answer:
        """Passes a task to a process that can do it: the running one, or a new one that resumes from a checkpoint."""
        version = ctx.round - 1 if task.kind == "train" else ctx.round
        # If the server has gone back to an earlier checkpoint, the script's work is that of a model that is gone.
        if version < self._version or self._has_other_model(task, parameters, ctx):
            self.close()
        # A validation draws random numbers, and a trainer's callbacks count it. That of the initial model must not
        # change the training, so no process does both.
        validates_initial = task.kind == "evaluate" and version == 0 and ctx.role != "Evaluate"
        if self._version >= 0 and validates_initial != self._validates_initial:
            self.close()
        self._validates_initial = validates_initial
        if task.kind == "finish" and self._waits_before_loop:  # see `_choose_checkpoint`
            self.close()
        resumes = self._version < 0 and checkpoints.has_checkpoint(ctx.state) and not self.only_tests
        # A loop gets its checkpoint with a task, but a trainer needs it when its process starts.
        if resumes and self._process and self._process.started.has_trainer:  # it was started only to count its examples
            self.close()
        if resumes and saved is None:
            saved = self._choose_checkpoint(task, ctx)
        process = self._ensure_process(ctx, saved)
        # A loop that resumes at the top only to evaluate has not run its body. Further evaluations do not change that.
        if saved or task.kind != "evaluate":
            is_at_top = bool(saved and saved.at_top and not process.started.has_trainer)
            self._waits_before_loop = is_at_top and task.kind == "evaluate"
        call_of(ctx).report.remarks = self._pending_remarks
        self._pending_remarks = ()
        if self._version < 0:
            _check_model(process.started, _get_job(ctx), {name: array.shape for name, array in parameters.items()})
            self._remark_on_sent_frozen(process.started, ctx)
        self._use_own_private(process, parameters, ctx)
        self._version = version
        self._resumed = self._resumed or resumes
        task = replace(task, round=ctx.round, rounds=ctx.rounds, saved=saved, digest=digest_of(parameters.items()))
        task = replace(task, plain_mean=task.plain_mean or _is_plain_mean(ctx), wants_top=self._wants_top(ctx))
        task = replace(task, metrics=list(_get_job(ctx).ranges), published=dict(call_of(ctx).published))
        task = replace(task, closing_round=call_of(ctx).closing_round, keeps_best=self.keeps_best)
        task = replace(task, has_masks=_get_job(ctx).has_masks, secret=_get_job(ctx).secret)
        task = replace(
            task, local_parameters=_get_job(ctx).local_parameters, starts_from_file=_get_job(ctx).starts_from_file
        )
        if task.kind == "train":
            _check_length(process.started.rounds, ctx)
            self._last_training = (task.round, task.digest)
        # A real silo's script reads the model from shared memory. Only the other tensors go through the pipe.
        shared = {tensor.name for tensor in self.shared.layout.tensors} if self.shared else ()
        others = {name: array for name, array in parameters.items() if name not in shared}
        tensors = {MODEL: others, CORRECTION: call_of(ctx).gradient_additions.correction or {}}
        return process.ask(
            task, tensors, partial(_copy_tensor, parameters), call_of(ctx).counter, partial(self._note_top, ctx)
        )

    def _remark_on_sent_frozen(self, started: LoopReached, ctx: Context) -> None:
        """A script that resumes gets no notice: it cannot change the argument, and its checkpoint may unfreeze them."""
        resumes = checkpoints.has_checkpoint(ctx.state) or any(self._checkpoint_folder(ctx).glob("*"))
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

    def _wants_top(self, ctx: Context) -> bool:
        """Whether the script should save at the top of a round. A simulation's state has no room for that."""
        return checkpoints.REFERENCE in ctx.state and (self.started_by is StartedBy.SILO or self.restarts)

    def _note_top(self, ctx: Context, folder: Path) -> None:
        if self.restarts:
            raise _TrialRestart(folder)
        committed = checkpoints.referred_to(ctx.state[checkpoints.REFERENCE], self._checkpoint_folder(ctx)).folder
        if ctx.rank == 0 and folder != committed:
            if ctx.state_dir and checkpoints.successor_of(committed, ctx.round) is None:
                first_task.note_progress(ctx.state_dir)
            with contextlib.suppress(OSError):  # the committed checkpoint is enough for a restart
                checkpoints.set_successor(committed, folder, ctx.round)

    def _choose_checkpoint(self, task: ScriptTask, ctx: Context) -> Checkpoint:
        """Returns the checkpoint from the top of the open round, or that of the silo's state. Raises DamagedState."""
        if checkpoints.is_packed(ctx.state):
            parent = self._temporary_folder(ctx) if ctx.rank else self._checkpoint_folder(ctx)
            saved = checkpoints.unpack(ctx.state, new_folder(parent))
        else:
            saved = checkpoints.referred_to(ctx.state[checkpoints.REFERENCE], self._checkpoint_folder(ctx))
            top = None if task.kind == "finish" else checkpoints.successor_of(saved.folder, ctx.round)
            if top and _is_intact(top):
                saved = Checkpoint(top, at_top=True)
            else:
                checkpoints.verify(saved.folder)
        self.checkpoint = saved.folder
        # At the job's end, the script has to pass through its loop, or the code after it would lack its variables.
        return saved._replace(at_top=False) if task.kind == "finish" else saved

    def _checkpoint_folder(self, ctx: Context) -> Path:
        """Returns the folder in which the script saves."""
        if self.started_by is StartedBy.SIMULATION:
            return self._temporary_folder(ctx)
        return Path(ctx.state_dir or "", checkpoints.FOLDER).absolute()

    def _temporary_folder(self, ctx: Context) -> Path:
        self._temporary = Path(ctx.state_dir or "", f".{checkpoints.FOLDER}-{ctx.silo}-{ctx.rank}").absolute()
        return self._temporary

    def _use_own_private(self, process: ScriptProcess, parameters: dict[str, Any], ctx: Context) -> None:
        """Replaces the private tensors of `initial`, which are the sample's, with those of this silo's script."""
        if checkpoints.has_checkpoint(ctx.state):
            self._first_private = {}
        elif self._version < 0 and (
            names := [name for name in parameters if matches(name, call_of(ctx).local_parameters)]
        ):
            process.ask(ScriptTask("initial", names=names), {}, self._first_private.__setitem__, StepCounter())
        self._use_first_private(parameters)

    def _use_first_private(self, parameters: dict[str, Any]) -> None:
        for name, array in self._first_private.items():
            np.copyto(parameters[name], array, casting="unsafe")

    def _ensure_process(self, ctx: Context, saved: Checkpoint | None = None) -> ScriptProcess:
        if self._process is None:
            if self._command.reads_data and ctx.dataset.path is None:
                remedy = f"specify it with --data {ctx.dataset.name}=PATH, or in the site file"
                raise Unsuitable(f"spec.app.args has {DATA}, but the dataset {ctx.dataset.name} has no path; {remedy}")
            state = ctx.state_dir and ctx.state_dir.absolute()
            process = UserProcess(self.started_by, silo=ctx.silo, state=state, gpu_ranks=self.gpu_ranks)
            if ctx.silo in self.simulated_silos:
                process = replace(process, first_gpu=self.simulated_silos.index(ctx.silo))
            self._process = self._start(ctx.dataset.path or Path(), ctx, process, state, saved)
            self._started = self._process.started
            self._pending_remarks += self._process.remarks
        return self._process

    def _start(
        self,
        data: Path,
        ctx: Context,
        process: UserProcess,
        folder: Path | None,
        saved: Checkpoint | None = None,
    ) -> ScriptProcess:
        command = self._command
        # A real silo has its values in its command, and takes none from the server.
        if process.started_by is StartedBy.SIMULATION:
            command = command.with_values(ctx.config)
        arguments = [argument.replace(DATA, str(data.absolute())) for argument in command.filled().args]
        start = ScriptStart(
            command=[str(self._folder / command.script), *arguments],
            paths=self._paths,
            process=replace(process, seed=ctx.seed),
            data=ctx.data,
            role=ctx.role,
            place=_describe_rank(ctx) if ctx.world_size > 1 else None,
            checkpoints=self._checkpoint_folder(ctx),
            resumed=saved,
            shared=self.shared if folder else None,
            privacy=ScriptPrivacy(self.dp_sgd, ctx.silo, ctx.seed) if self.dp_sgd else None,
        )
        return ScriptProcess(start, folder)


def _get_job(ctx: Context) -> ScriptJob:
    job = call_of(ctx).job
    assert job is not None, "a silo gets tasks only after it has joined"
    return job


def _is_intact(folder: Path) -> bool:
    try:
        checkpoints.verify(folder)
    except DamagedState:
        return False
    return True


def _describe_rank(ctx: Context) -> RankPlace:
    address = urlsplit(ctx.rendezvous)
    return RankPlace(ctx.rank, ctx.world_size, ctx.local_rank, address.hostname or "", address.port or 0)


def _copy_tensor(parameters: Mapping[str, Any], name: str, array: Any) -> None:
    """The script's process has checked that both are integers, or neither."""
    np.copyto(parameters[name], array, casting="unsafe")


def _needs_optimizer_hooks(ctx: Context) -> bool:
    """Whether the strategy changes the gradients, or needs the number of the optimizer's steps."""
    return (
        bool(ctx.strategy_parameters.get("mu"))
        or call_of(ctx).gradient_additions.needed
        or strategies.has(ctx.strategy, Trait.STEP_COUNTS)
    )


def _is_plain_mean(ctx: Context) -> bool:
    """Whether the next model is the weighted mean of the silos' weights."""
    whole_step = ctx.strategy_parameters.get("serverLearningRate", 1) == 1
    return strategies.has(ctx.strategy, Trait.PLAIN_MEAN) and whole_step and not _get_job(ctx).keeps_residuals


def _check_length(rounds: int | None, ctx: Context) -> None:
    """Raises WrongResult if neither the script's loop nor the job has a known end."""
    if rounds is None and ctx.rounds == UNCAPPED:
        raise WrongResult(UNKNOWN_LOOP_LENGTH)


def _check_model(started: LoopReached, job: ScriptJob, shapes: Mapping[str, tuple[int, ...]]) -> None:
    """Checks that the script's model has the layout and the frozen weights of the job's model.

    Args:
        shapes: Those of the job's shared and private tensors.

    Raises:
        OtherModel: The models differ.
    """
    _check_send_frozen(started, job)
    _check_layout(started, shapes)
    _check_frozen(started, dict(job.model.frozen))


def _check_send_frozen(started: LoopReached, job: ScriptJob) -> None:
    """Checks that the script and the job agree on which weights stay in the silo.

    Raises:
        OtherModel: One of them sends a weight that the other keeps.
    """
    model = started.model
    sent_by_job = [tensor.name for tensor in job.model.tensors if tensor.name in model.frozen]
    if sent_by_job and not model.send_frozen:
        raise OtherModel(
            f"{started.place}: send_frozen=False keeps {sent_by_job[0]!r} in the silo, but the job sends it; that "
            "argument cannot change after the job has started, and a file in spec.model.initial must not replace "
            "frozen weights: remove the argument, or start a new job whose script loads them"
        )
    sent_by_script = [name for name, _ in job.model.frozen if name in model.shapes and name not in model.frozen]
    if sent_by_script:
        raise OtherModel(
            f"{started.place}: the job keeps the frozen weight {sent_by_script[0]!r} in the silos, but this script "
            "would send it; that cannot change after the job has started, so freeze it before the training starts, "
            f"and keep send_frozen as it was. {TRAIN_FROZEN}"
        )


def _check_frozen(started: LoopReached, digests: Mapping[str, str]) -> None:
    """Checks that the script has the job's frozen weights, since these are never sent.

    Raises:
        OtherModel: A digest differs.
    """
    other = [name for name, digest in digests.items() if started.frozen.get(name) != digest]
    if other:
        raise OtherModel(
            f"{started.place}: this silo's frozen weights do not match the job's ({len(other)} of {len(digests)} "
            f"differ, {other[0]!r} first); load the same weights in every silo, or set a seed before creating them; "
            "if their type depends on the device, run `umbel initial` on a machine like the silos'"
        )


def _check_layout(started: LoopReached, shapes: Mapping[str, tuple[int, ...]]) -> None:
    """Checks that the script's model has exactly these tensor names and shapes.

    Raises:
        OtherModel: A tensor is missing, extra, or of another shape.
    """
    model = started.model
    if is_placeholder(model.shapes) != is_placeholder(shapes):
        raise OtherModel(
            f"{started.place}: only one of this silo's script and the job has a model; a script that calls only "
            "`report` has to do so on spec.app.sample too, and its job has no spec.model.initial"
        )
    # The job needs only one name of tied tensors, and may lack frozen ones. Anything else that it lacks is surplus.
    surplus = {names[0] for names in model.tied if shapes.keys().isdisjoint(names)} - set(model.frozen)
    for name in sorted({*surplus, *shapes}):
        here = model.shapes.get(name)
        there = shapes.get(name)
        if here != there:
            here_is, there_is = ("is missing" if shape is None else f"has shape {shape}" for shape in (here, there))
            raise OtherModel(
                f"{started.place}: {name!r} {here_is} in this silo's model, but {there_is} in the job's; build the "
                "same model from every dataset and from spec.app.sample, and regenerate any file written by `umbel "
                "initial`"
            )
