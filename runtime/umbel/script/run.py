"""One run of a script in a job: turns the script's calls into answers to its client's tasks.

The script always holds one task, and runs until it can answer it. It then waits for the next one, at one of four
places: at the top of a round, between two steps at a deadline, in `exchange`, or in `report`. If an attempt is
repeated, it answers again from where it stands, so nothing is trained twice.

A round, with the task that the script holds meanwhile:

    train r       the top of the round: the global model is loaded, and no step is made yet
                  the steps; at a deadline the script pauses between two of them, and sends a partial update
                  `exchange` answers with the weights, and loads the model of the next task
    evaluate r    the validation; `report` answers with its metrics
    train r + 1   this task brings the pooled metrics, which `report` returns

The closing round is one more exchange after the loop, without a training. It averages what the scripts have loaded
since, such as their best weights. The client is the script's parent process, and gets the tasks from the server.

`ScriptRun` has what all scripts share. Its subclasses drive it: `LoopRun` from the script's own loop, `TrainerRun`
from a trainer's callbacks, and `EvaluatingRun` in a test silo.
"""

from __future__ import annotations

import contextlib
import math
import traceback
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from pathlib import Path
from typing import Any, TypeVar

import numpy as np

from umbel.common.contracts.job_code import list_imported_files
from umbel.errors import place_in
from umbel.frameworks.common.model_settings import read_settings
from umbel.script.checkpoint import KeptObjects
from umbel.script.client_link import ClientLink
from umbel.script.errors import FrozenChanged, ScriptError
from umbel.script.messages import CORRECTION, MODEL, Checkpoint, LoopReached, Nothing, TopReached, Trained, Validated
from umbel.script.replaced_buffers import check_buffers
from umbel.script.reported_values import ReportedValues, convert_to_floats
from umbel.script.weights import Named, Weights
from umbel.sdk.reported_metrics import ScriptMetrics

T = TypeVar("T")

NOTICES = {
    "capped": "the job has ended before the script did; to train longer, raise spec.rounds.total",
    "stopped": (
        "the job has ended before the script did, because of spec.rounds.stopWhen or because other scripts had ended"
    ),
    "resumed": (
        "the script was restarted, and has resumed with the objects in `keep` and the checkpoint of its trainer, if "
        "it has one; all other state was reset"
    ),
    "other start": (
        "the script's initial weights are not the job's, so neither is a copy of them in `keep`, such as an EMA; "
        "create the model before any random draw that depends on the data, and load a checkpoint in the script too"
    ),
    "other weights": "the weights have changed between `exchange` and `report`, so the metrics are not the global "
    "model's, and are not sent; validate first, and in evaluation mode",
    "split batches": (
        "`steps` does not end an epoch early, because with Opacus's BatchMemoryManager that would make epsilon "
        "wrong; remove `steps`, and set spec.rounds.timeoutSeconds for a whole epoch"
    ),
    "skipped steps": (
        "no optimizer took a step during a whole round; this is normal while a GradScaler lowers its scale, and a "
        "bug otherwise"
    ),
    "overwritten": "the script has changed the weights between two rounds, and a new global model has replaced them",
    "unsent": (
        "the script has changed the weights after its last exchange, for example by loading its best checkpoint, and "
        "the job's model lacks that change; call `exchange` once more after the loop, and leave room for that round "
        "in spec.rounds.total"
    ),
    "unsent frozen": "the script has changed or unfrozen a frozen weight after its last exchange, and the job's model "
    "lacks that change; to send it, remove send_frozen=False, and call `exchange` once more after the loop",
    "not closed": (
        "the job has ended before its closing round, so its model lacks what the script has done after its loop; "
        "leave room for that round in spec.rounds.total, and remove spec.rounds.stopWhen"
    ),
}
NO_CLOSING = (
    "{} needs a plain mean: FedAvg or FedProx, with serverLearningRate 1 and without TopK or "
    "Int4; remove it, and set spec.model.keep to get the best model"
)
INSIDE_ROUND = (
    "`report` is called inside a round of several items, so it measures the silo's local model; validate only at a "
    "round's end, under `if script.exchange():`"
)
UNPUBLISHED = (
    "`report` returns NaN for {0}, since the job has published no value yet; check that the held-out examples reach "
    "spec.privacy.minCohort and minExamples, and that the validation ends within spec.evaluation.timeoutSeconds"
)
# Why a `report` after the loop cannot publish a value.
NOT_PUBLISHED = {
    "undeclared": "the job has not declared it; add it to spec.metrics",
    "late report": "it is called after the training, without a closing round; call `script.exchange()` before it",
    "second report": "the closing round's model was already evaluated; pass all final metrics in one call",
    "no evaluation": (
        "the job has not asked this silo to evaluate a closing round; leave room for that round in "
        "spec.rounds.total, and remove spec.rounds.stopWhen"
    ),
    "changed after closing": "the weights have changed since the closing round; load them before `exchange`",
    "same closing": "the closing round has sent unchanged weights, so published metrics keep their values; give the "
    "results of a test set new names in spec.metrics, such as test_loss, and restore weights with `load_state_dict`",
    "withheld": "the job has withheld the result; check that the examples reach spec.privacy.minCohort and "
    "minExamples, and that the call comes within spec.evaluation.timeoutSeconds",
}


class Stage(Enum):
    """Where the script is. A trainer's loop is its call of `fit`."""

    BEFORE_LOOP = auto()
    IN_LOOP = auto()
    AFTER_LOOP = auto()
    CLOSED = auto()  # it has asked for the closing round


class Epoch(Enum):
    """How far the script is in the current item of its loop."""

    TRAINING = auto()
    EXCHANGED = auto()
    REPORTED = auto()


class Work(Enum):
    """What becomes of the steps of an open round."""

    COUNTS = auto()  # they go into the round's update
    DISCARDED = auto()  # they are made, and the global model replaces their result
    SKIPPED = auto()  # the round was committed without the rest of them


@dataclass
class ScriptRound:
    """A round from its top to its exchange.

    Attributes:
        number: The job's number of the round, if its work counts.
        watched: The optimizers have hooks, since the strategy changes the gradients (FedProx, SCAFFOLD) or counts the
            steps (FedNova).
        planned: The number of its steps, or 0 if that is unknown.
        done: The steps that were made so far.
        done_earlier: Those of them that were made in earlier attempts.
        sent: The steps of the last update. If ``watched``, these are the optimizer's.
    """

    work: Work
    number: int = 0
    watched: bool = False
    planned: int = 0
    done: int = 0
    done_earlier: int = 0
    sent: int = 0


class ScriptModel:
    """The script's weights, and which of the job's models was last written into them."""

    def __init__(self, weights: Weights, client: ClientLink) -> None:
        self.weights = weights
        self._client = client
        self._task_digest = b""
        self.loaded_digest = b""  # of the weights after `load`; not the task's if the script has other dtypes

    def load(self) -> None:
        """Writes the task's model into the weights."""
        task = self._client.task
        arrays: Named = self._client.fetch(MODEL)
        if task.kind == "train" and task.round == 1 and not (self.was_loaded() or task.starts_from_file):
            arrays = check_buffers(arrays, self.weights, self._client)
        self.weights.set(arrays)
        if task.starts_from_file and not self.was_loaded():
            for remark in self.weights.compare_own_values():
                self._client.send(remark)
        self._task_digest = self._client.task.digest
        self.loaded_digest = self.weights.digest()

    def was_loaded(self) -> bool:
        return bool(self._task_digest)

    def has_loaded_task_model(self) -> bool:
        """Whether the last `load` was of the current task's model. The script may have changed the weights since."""
        return self._task_digest == self._client.task.digest

    def differs_in_parameters(self) -> bool:
        """Whether a weight is not the task's. Buffers do not count, since a forward pass alone changes them."""
        differs = False  # the client sends all tensors, so none may be left unread
        for name, received in self._client.fetch(MODEL):
            if name not in self.weights.description.buffers:
                ((_, array),) = self.weights.get([name])
                differs |= not np.array_equal(array, received.astype(array.dtype))
        return differs

    def has_changed(self) -> bool:
        """Whether the script has changed the weights since `load`."""
        return self.was_loaded() and self.weights.digest() != self.loaded_digest


class ScriptRun(ABC):
    """The rounds of one script. `rounds`, `steps`, `exchange` and `report` are the functions of `umbel.script`.

    Attributes:
        started: The client knows the script's model and its number of examples.
        has_trained: The loop or the trainer has come to its end. After a `break`, that is not known.
        closes_by: The call or setting that will need a closing round, such as "load_best_model_at_end", if that is
            known in advance.
        send_frozen: The argument of `rounds` or `attach`.
    """

    is_test_silo = False  # the silo has the role Evaluate
    _model: ScriptModel  # once it has started
    _kept: KeptObjects  # the same

    def __init__(self, client: ClientLink) -> None:
        self.started = False
        self.has_trained = False
        self.closes_by = ""
        self.send_frozen = True
        self._client = client
        self._stage = Stage.BEFORE_LOOP
        self._epoch = Epoch.TRAINING
        self._round: ScriptRound | None = None
        self._total_rounds = math.inf  # spec.rounds.total at the last training
        self._closed_before_restart = False  # an earlier process has done the closing round
        self._closed_unchanged = False  # the closing round has sent the global model back as it came
        self._last_validation: tuple[bytes, Validated] | None = None  # with the digest of its model
        self._reported = ReportedValues()
        self._has_late_report = False  # `report` was called after the loop, without a closing round
        self._has_second_report = False  # it was called twice for the current item
        self._checked_at_break = False  # all frozen values were compared when the script left its loop
        self._change_at_break: FrozenChanged | None = None  # what that has found
        # In a test silo:
        self._closing_answer: Validated | Nothing | None = None  # see `_answer_as_test_silo`
        self._answered_digest = b""  # that of the model in the last evaluation that was answered
        self._optimizer_hooks = contextlib.ExitStack()

    @abstractmethod
    def rounds(self, items: Iterable[T], model: Any, examples: int, keep: Sequence[Any], every: int) -> Iterator[T]: ...

    @abstractmethod
    def steps(self, loader: Iterable[T]) -> Iterator[T]: ...

    @abstractmethod
    def exchange(self, metrics: Mapping[str, Any]) -> bool: ...

    @abstractmethod
    def hand_over(self) -> ClientLink:
        """Returns the link, for the run of a trainer that takes this one's place."""

    @abstractmethod
    def _prepare_checkpoint(self, current: ScriptRound, *, paused: bool) -> tuple[Checkpoint, Callable[[], None]]:
        """Returns the checkpoint that goes with an update, and a function that writes what it still lacks."""

    # ---- the start and the end

    def may_only_report(self) -> bool:
        """Whether a `report` at this point would be that of a script without a loop."""
        return False

    def _start(
        self, weights: Weights, examples: int, *, has_trainer: bool = False, reported: Validated | None = None
    ) -> None:
        """Describes the model to the client, and waits for the first task of the job."""
        client = self._client
        self.started = True
        self._model = ScriptModel(weights, client)
        description = weights.description
        digests = weights.record_frozen()
        place = place_in(traceback.extract_stack())
        imported = list_imported_files() if client.reads_sample else ()  # only the server's record has them
        settings = read_settings(weights.model)
        client.answer(
            LoopReached(
                examples,
                description,
                place,
                frozen=digests,
                has_trainer=has_trainer,
                settings=settings,
                imported=imported,
                reported=reported,
            )
        )
        if client.task.use_model:
            client.task.use_model(weights)
            client.answer(Nothing())
        # The job's initial model comes from a run of the script too, which is asked for its weights here.
        while client.task.kind == "initial":
            client.answer(Nothing(), weights.get(client.task.names or description.shapes))
        weights.keep_own_values(client.task.local_parameters)

    @contextlib.contextmanager
    def _in_loop(self) -> Iterator[None]:
        self._stage = Stage.IN_LOOP
        try:
            yield
            self._end_training()
        except GeneratorExit:
            self._check_frozen_at_break()
            raise
        finally:
            self._optimizer_hooks.close()
            if self._stage is Stage.IN_LOOP:
                self._stage = Stage.AFTER_LOOP

    def _check_frozen_at_break(self) -> None:
        """Compares all frozen values before the script can cast its model or take it apart.

        Python ignores an error of a generator that it closes, so the error is kept for later.
        """
        try:
            self._model.weights.check_frozen()
        except ScriptError:  # this change is newer than the last round, and `end` gives a notice for it
            return
        self._checked_at_break = True
        try:
            self._model.weights.check_frozen(all_values=True)
        except FrozenChanged as error:
            self._change_at_break = error

    def _end_training(self) -> None:
        """Raises FrozenChanged for a change that the samples of the rounds have missed."""
        if self._change_at_break:
            raise self._change_at_break
        self._model.weights.check_frozen(all_values=True)
        self.has_trained = True

    def end(self) -> None:
        """Tells the client that the script has ended, with a notice if its last change of the weights was not sent.

        Raises:
            FrozenChanged: The script has left its loop by `break`, and a frozen weight had changed.
        """
        self.send_closing_answer()
        if self._change_at_break:
            raise self._change_at_break
        try:
            has_changed = self._model.has_changed()
        except FrozenChanged:  # after the last round, whose check has passed
            self._notice("unsent frozen")
        except ScriptError:  # the script has taken the model apart
            pass
        else:
            if not (self.has_trained or self._checked_at_break):
                self._end_training()
            if has_changed:
                closed_too_late = self._stage is Stage.CLOSED and self._client.task.kind == "finish"
                self._notice("not closed" if closed_too_late else "unsent")
        self._client.send(Nothing(ended=True, late_report=self._has_late_report))

    # ---- the top of a round

    def _begin_round(self) -> ScriptRound | None:
        """Waits for a training, and loads its model. Returns None if the job has ended."""
        has_training = self._await_training()
        task = self._client.task
        if self.closes_by and not task.plain_mean:
            raise ScriptError(NO_CLOSING.format(self.closes_by))
        if not self._model.has_loaded_task_model():
            self._replace_weights()
        if not has_training:
            self._notice("capped" if task.round >= self._total_rounds else "stopped")
            return None
        self._total_rounds = task.rounds
        if task.watched:
            self._model.weights.watch(task, self._client.fetch(CORRECTION), self._optimizer_hooks)
        return ScriptRound(Work.COUNTS, task.round, task.watched)

    def _offer_top(self, folder: Path) -> None:
        """Tells the client that a restart can begin with this round."""
        # A restart loads the global model, so it would lose what the script has done to it since its exchange.
        if self._client.task.wants_top and not self._model.has_changed():
            self._client.send(TopReached(folder))

    def _await_training(self) -> bool:
        """Declines the evaluations that the script has not made. Returns False if the job has ended."""
        while self._client.task.kind == "evaluate":
            self._client.answer(Nothing())
        return self._client.task.kind != "finish"

    def _replace_weights(self) -> None:
        """Loads the task's model, with a notice if that overwrites weights that the script may rely on."""
        model = self._model
        if model.has_changed():
            self._notice("overwritten")
        if model.was_loaded() or self._client.task.round != 1 or not self._kept.may_hold_weights:
            model.load()
            return
        # This is the start of round 1. The script may already have copied its own initial weights, as into an EMA.
        names = [name for name in model.weights.description.shapes if name not in model.weights.own_names]
        initial_digest = model.weights.digest(names)
        model.load()
        if model.weights.digest(names) != initial_digest:
            self._notice("other start")

    # ---- its steps

    def _allowed_steps(self, current: ScriptRound) -> float:
        """Returns the step after which the task wants an answer. If it is infinite, a deadline may still come."""
        task = self._client.task
        allowed = task.most_steps or math.inf
        # A simulated deadline: with 8 planned steps and time for a quarter, each attempt gets 2 more.
        if current.planned and task.share < 1:
            return min(allowed, current.done_earlier + math.ceil(current.planned * task.share))
        return allowed

    def _pause(self, current: ScriptRound) -> None:
        """Sends the work so far. Unless the round is attempted again, the rest of its steps is skipped."""
        while self._send_update(current, {}, paused=True):
            # Under secure aggregation, a sum that was unmasked may be repeated only with the same steps.
            wants_same_update = 0 < self._client.task.most_steps <= current.sent
            if not wants_same_update:
                current.done_earlier = current.done
                return
        current.work = Work.SKIPPED

    # ---- its exchange

    def _end_round(self, current: ScriptRound, metrics: Mapping[str, float]) -> None:
        """Sends the update until the round is committed, and loads the new model."""
        self._optimizer_hooks.close()
        if current.work is Work.COUNTS:
            while self._send_update(current, metrics, paused=False):
                pass
        self._round = None
        self._model.load()

    @property
    def _loaded_round(self) -> int:
        """The round that has made the model of the current task."""
        task = self._client.task
        return task.round - 1 if task.kind == "train" else task.round

    def _run_closing_round(self, metrics: Mapping[str, float]) -> None:
        """Sends what the script has made of its weights since its loop, such as its best ones."""
        self._end_training()
        self._stage = Stage.CLOSED
        self._epoch = Epoch.EXCHANGED
        if self._closed_before_restart:
            self._model.load()
        elif self._round:  # the script has left its loop in the middle of a round
            self._end_round(self._round, metrics)
        elif not self._client.task.plain_mean:
            # It is refused even if the job has ended, so that a trial of few rounds finds the mistake.
            raise ScriptError(NO_CLOSING.format("`exchange` after the loop"))
        elif self._model.was_loaded() and self._await_training():
            # Unchanged weights are sent too, since other silos may have changed theirs.
            self._closed_unchanged = not self._model.has_changed()
            self._end_round(ScriptRound(Work.COUNTS, self._client.task.round), metrics)

    def _send_update(self, current: ScriptRound, metrics: Mapping[str, float], *, paused: bool) -> bool:
        """Sends the update. Returns whether the next task is another attempt at the same round."""
        client = self._client
        # An epoch that the script has ended by itself is complete, even if its loader had more batches.
        planned = current.planned if paused else current.done
        closing = self._stage is Stage.CLOSED
        checkpoint, save = self._prepare_checkpoint(current, paused=paused)
        trained = Trained(
            metrics=metrics,
            done=current.done,
            planned=planned,
            paused=paused,
            corrected=(),
            closing=closing,
            checkpoint=checkpoint,
            narrowed=self._model.weights.narrowed,
            counts_steps=current.done > 0,
        )
        if current.watched:
            trained = self._convert_to_optimizer_steps(trained)
        if closing:
            trained = self._describe_closing(trained)
        current.sent = trained.done
        client.answer(trained, self._model.weights.get(), save)
        return client.task.kind == "train" and client.task.round == current.number

    def _describe_closing(self, trained: Trained) -> Trained:
        """Adds what is known about the weights of a closing update."""
        return trained

    def _convert_to_optimizer_steps(self, trained: Trained) -> Trained:
        """Counts the work in the optimizer's steps, which are fewer than the batches if gradients are accumulated."""
        steps, corrected, remarks = self._model.weights.get_watched_steps()
        if not (steps or trained.paused):
            self._check_skipped_steps()
            return trained._replace(done=0, planned=0)
        for remark in remarks:
            self._client.send(remark)
        planned = 0
        if trained.planned:
            # If 6 of 20 batches took 3 steps, the plan was 10 steps. Rounding must not make partial work look complete.
            min_planned = steps + 1 if trained.paused else steps
            planned = max(min_planned, round(trained.planned * steps / trained.done))
        return trained._replace(done=steps, planned=planned, corrected=corrected)

    def _check_skipped_steps(self) -> None:
        """Accepts a round without optimizer steps only if all steps were skipped, as can happen in mixed precision.

        Raises:
            ScriptError: The weights were trained in another way, or the strategy needs at least one step.
        """
        task = self._client.task
        fault = f"no torch optimizer took a step, but {task.strategy} requires optimizer steps"
        # Weights that have changed without an optimizer's step were trained where no hook could reach them.
        if self._model.differs_in_parameters():
            raise ScriptError(f"{fault}; use FedAvg")
        if task.needs_steps:
            raise ScriptError(f"{fault}; if a GradScaler has skipped them all, lower its init_scale, or use bfloat16")
        self._notice("skipped steps")

    # ---- its validation

    def report(self, examples: int, metrics: Mapping[str, Any]) -> dict[str, float]:
        if self._stage in (Stage.AFTER_LOOP, Stage.CLOSED):
            return self._report_after_loop(Validated(examples, convert_to_floats(metrics)))
        self._require_loop("report")
        if self._epoch is Epoch.TRAINING:
            raise ScriptError("`report` comes before `exchange`, so it measures the silo's local model; exchange first")
        if self._round:
            raise ScriptError(INSIDE_ROUND)
        if self._epoch is Epoch.REPORTED:
            # A `break` goes unnoticed while something, such as tqdm, refers to the generator of `rounds`. So this call
            # counts as one after the loop, and is a mistake only if the loop goes on.
            self._has_second_report = True
            return self._report_after_loop(Validated(examples, convert_to_floats(metrics)))
        validated = Validated(examples, self._check_metrics("report", metrics))
        # Round 0 evaluates the initial model. No training in this process follows it, so it needs no pooled values.
        only_evaluates = self._client.task.kind == "evaluate" and self._client.task.round == 0
        if self._model.has_changed():
            self._withhold("other weights")
        else:
            self.send_validation(validated)
        # The script now holds the task after the evaluation, which has brought the pooled values.
        pooled = self._get_published(metrics)
        # After the closing round, tasks have only that round's values, so a restarted test silo lacks the others.
        if not (only_evaluates or self._client.task.closing_round):
            for name in metrics.keys() - self._reported.published.keys():
                self._client.remark(f"unpublished {name}", UNPUBLISHED.format(name))
        return pooled

    def send_validation(self, validated: Validated) -> None:
        """Answers the evaluation of the loaded model, and remembers the answer."""
        self._last_validation = (self._client.task.digest, validated)
        self._reported.note_sent(validated)
        self._reported.published |= self._client.task.published
        self._epoch = Epoch.REPORTED
        self._answer_evaluations(validated)

    def _report_after_loop(self, validated: Validated) -> dict[str, float]:
        """Publishes the final metrics if possible. An older pooled value is returned only for the same measurement."""
        self._reported.published |= self._client.task.published
        pooled = self._reported.find_repeated(validated)
        declared = self._select_declared(validated)
        current_names, reason = self._send_final_metrics(declared)
        # Once a closing round is evaluated, a task has only the values of that evaluation.
        pooled |= {name: value for name, value in self._client.task.published.items() if name in current_names}
        for name in sorted(validated.metrics.keys() - pooled.keys()):
            about = "withheld" if name in current_names else reason
            about = about if name in declared.metrics else "undeclared"
            self._client.remark(f"{about} {name}", f"`report` returns NaN for {name}, since {NOT_PUBLISHED[about]}")
        return {name: pooled.get(name, math.nan) for name in validated.metrics}

    def _select_declared(self, validated: Validated) -> Validated:
        """Leaves out the names that the job lacks, if it has had its closing round: an error would lose all results.

        Before that, as in a trial, they stay, so that `_check_metrics` finds the mistake.
        """
        task = self._client.task
        if not task.closing_round:
            return validated
        declared = {name: value for name, value in validated.metrics.items() if name in task.metrics}
        return Validated(validated.examples, ScriptMetrics(declared))

    def _send_final_metrics(self, validated: Validated) -> tuple[set[str], str]:
        """Answers the closing round's evaluation, if the job waits for it.

        Returns:
            The names whose published values now belong to this call, and a key of `NOT_PUBLISHED` for the others.
        """
        names = set(validated.metrics)
        is_awaited = self._client.task.kind == "evaluate"
        if self.is_test_silo and not is_awaited:  # its loop has validated every model, including the closing round's
            return {name for name in names if not self._reported.was_sent(name)}, "second report"
        if self._closing_answer is not None:  # a trainer's setting may have taken the closing round, without `exchange`
            self._close_as_test_silo()
        if self._stage is not Stage.CLOSED:
            self._has_late_report = True
            return set(), "late report"
        if self._epoch is Epoch.REPORTED:
            return set(), "second report"
        self._epoch = Epoch.REPORTED
        self._check_metrics("report", validated.metrics)
        if not is_awaited:
            return (names if self._closed_before_restart else set()), "no evaluation"
        if self._model.has_changed():
            self._answer_evaluations(Nothing())
            return set(), "changed after closing"
        if self._closed_unchanged or not names:
            return self._send_new_names(validated), "same closing"
        metrics = self._reported.resolve_names(validated.metrics, self._client.task.metrics)
        self.send_validation(Validated(validated.examples, metrics))
        return names, "withheld"

    def _send_new_names(self, validated: Validated) -> set[str]:
        """Answers the evaluation of a closing round that has changed nothing, and returns the newly sent names.

        Published metrics are not replaced: the script may have measured another module than it has sent, as after
        ``model = torch.load(…)``. Without a new name, the last validation is sent again.
        """
        metrics = ScriptMetrics()
        if self._reported.has_new_name(validated.metrics):
            metrics = self._reported.resolve_names(validated.metrics, self._client.task.metrics)
        for name in self._reported.published:
            metrics.pop(name, None)
        if metrics:
            self.send_validation(Validated(validated.examples, metrics))
        elif self._last_validation and self._last_validation[0] == self._client.task.digest:
            self.send_validation(self._last_validation[1])
        else:
            self._answer_evaluations(Nothing())
        return set(metrics)

    def _withhold(self, notice: str) -> None:
        """Declines the evaluation.

        Args:
            notice: The reason, as a key of `NOTICES`.
        """
        self._epoch = Epoch.REPORTED
        self._notice(notice)
        self._answer_evaluations(Nothing())

    def _answer_evaluations(self, answer: Validated | Nothing) -> None:
        """Gives the answer to each attempt at evaluating the loaded model, and declines those of other models."""
        if self.is_test_silo:
            self._answer_as_test_silo(answer)
            return
        while self._client.task.kind == "evaluate":
            self._client.answer(answer if self._model.has_loaded_task_model() else Nothing())

    def _get_published(self, names: Iterable[str]) -> dict[str, float]:
        self._reported.published |= self._client.task.published
        return {name: self._reported.published.get(name, math.nan) for name in names}

    # ---- in a test silo

    def _answer_as_test_silo(self, answer: Validated | Nothing) -> None:
        """Answers only one task, since a test silo's next evaluation is that of another model.

        If the loop's validation of the closing round lacks one of the job's metrics, a `report` after the loop may
        follow. So that answer is held back, the loop ends, and the answer is sent only if no such report replaces it.
        """
        task = self._client.task
        if task.kind != "evaluate":
            return
        is_complete = isinstance(answer, Validated) and answer.metrics.keys() >= set(task.metrics)
        if self._closing_answer is not None:
            answer = answer if isinstance(answer, Validated) else self._closing_answer
            self._closing_answer = None
        elif self._stage is Stage.IN_LOOP and 0 < task.closing_round == task.round and not is_complete:
            self._closing_answer = answer
            return
        self._answered_digest = task.digest
        self._client.answer(answer)

    @property
    def _has_model_to_test(self) -> bool:
        """Whether the loop of a test silo has to validate another model."""
        return self._client.task.kind == "evaluate" and self._closing_answer is None

    def _close_as_test_silo(self) -> None:
        """Prepares for the `report` after the closing round, in which a test silo has no part."""
        task = self._client.task
        self._stage = Stage.CLOSED
        self._epoch = Epoch.EXCHANGED
        self._closed_unchanged = task.kind == "evaluate" and task.digest == self._answered_digest

    def send_closing_answer(self) -> None:
        """Sends the answer that a test silo has held back, if there is one. Call it when the script ends or fails."""
        if self._closing_answer is not None:
            self._answer_as_test_silo(self._closing_answer)

    # ---- checks

    def _require_loop(self, function: str) -> None:
        if self._stage is not Stage.IN_LOOP:
            raise ScriptError(f"`{function}` is called outside the loop over `rounds`; move it inside")

    def _reject_second_report(self) -> None:
        """Call it when the loop's body has ended. Raises ScriptError if that body has called `report` twice."""
        if self._has_second_report:
            raise ScriptError("`report` is called twice for one item of `rounds`; pass all metrics in one call")

    def _check_metrics(self, function: str, metrics: Mapping[str, Any]) -> dict[str, float]:
        """Returns the metrics as floats. Raises ScriptError for one that the job has not declared."""
        for name in metrics:
            if name not in self._client.task.metrics:
                raise ScriptError(
                    f"`{function}` was passed {name}, which the job does not declare; add it to spec.metrics"
                )
        return convert_to_floats(metrics)

    def _notice(self, about: str) -> None:
        self._client.remark(about, NOTICES[about])
