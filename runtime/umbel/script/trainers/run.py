"""One run of a script whose trainer owns the loop. The trainer's callbacks call the methods of `TrainerRun`.

They call `start` once. In each round they call `begin_round`, then `step` after each optimizer step, then `end_round`
before the validation, and `pool_metrics` after it. The run begins in the `RunState` READY, and the first three rows are
an ordinary round. "open" is any state with an open round, and "idle" any other: READY, EXCHANGED or REPORTED.

    from       call                      to         when, and what happens
    idle       begin_round               TRAINING   the job has a round: its model is loaded, and a checkpoint written
    open       end_round                 EXCHANGED  the update is sent if TRAINING, and the global model is loaded
    EXCHANGED  pool_metrics              REPORTED   the metrics are sent, and the trainer gets the pooled ones

    idle       begin_round               REPEATING  after a restart, if the checkpoint's round is committed already
    idle       begin_round               CAPPED     the job has no further round
    TRAINING   step                      SKIPPING   at the deadline the work so far is sent, and the round is committed
    TRAINING   step                      TRAINING   it is sent, but the job attempts the round again, so the steps go on
    REPEATING  step                      SKIPPING   at the step where a deadline had cut that round short
    CAPPED     step                      SKIPPING   at the first step
    open       begin_again               READY      the trainer starts its loop anew, as with a smaller batch
    idle       begin_test                EXCHANGED  a model is loaded only to validate it: in a test silo, or in round 0
    EXCHANGED  check_validated_weights   REPORTED   the weights are not the global model, so the evaluation is declined

Why a round is repeated: a trainer cannot resume between a round's training and its validation. So its checkpoint is
written at the top of the round, before the first step. If the script is restarted after that round was committed, the
trainer makes the same steps again, only to bring its optimizer and schedulers back to where they were. No update is
sent, and its callbacks then see the pooled metrics as before.

All rounds lie within `fitting`. After it, two things may follow. If the trainer or the script has changed the weights,
as by loading the best ones, a closing round sends them, which leads to EXCHANGED; see `umbel.script.ending`.
And a run that is left in EXCHANGED may get its metrics from a `FinalValidation`.
"""

import contextlib
import math
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from enum import Enum, auto
from pathlib import Path
from typing import Any

from umbel.common.contracts import failure_codes
from umbel.common.contracts.closing_round import LOST_BEST, ClosingUpdate
from umbel.script.checkpoint import KeptObjects, LoopPosition, new_folder, writing
from umbel.script.client_link import ClientLink
from umbel.script.ending import EndingRun, FinalWeights
from umbel.script.errors import ScriptError
from umbel.script.messages import MODEL, Checkpoint, Nothing
from umbel.script.run import Epoch, ScriptRound, Stage, Work
from umbel.script.trainers.best_weights import BestWeights
from umbel.script.trainers.examples import count_silo_examples
from umbel.script.trainers.final_validation import FinalValidation
from umbel.script.trainers.logged_metrics import NO_METRICS, LoggedMetrics
from umbel.script.trainers.training_loss import TrainingLoss
from umbel.script.weights import Named, Weights
from umbel.sdk.api import WrongResult

TRAINER = "trainer"  # the trainer's own checkpoint, in ours
CLOSED = "the trainer's best or averaged weights have already used the job's only closing round; remove this `exchange`"
OTHER_WEIGHTS = "the trainer validates other weights than the global model's, such as an EMA, so no metrics are sent"
BEST_NOT_KEPT = (
    "the trainer's best checkpoint could not be copied to the state volume, so it is lost if the working directory "
    "is; increase state.size in the site file"
)
BEST_LOST = "this silo has lost the trainer's best checkpoint, so it is excluded from the closing round"
UNEQUAL_ROUNDS = (
    "a round is a number of steps, but the training is a number of epochs, so a silo with fewer examples finishes "
    "first, and may end the job before the others have seen their data; set max_steps"
)


class RunState(Enum):
    """Where a run is in its round. The table at the top of this file has the transitions."""

    READY = auto()  # no round has begun
    # A round is open:
    TRAINING = auto()  # its steps go into the update
    REPEATING = auto()  # it was committed before a restart, so its steps are made again, and not sent
    CAPPED = auto()  # the job has no round left, but a trainer stops only after a step, so it makes one, unsent
    SKIPPING = auto()  # the trainer has been told to leave out the rest of its steps
    # The weights are the global model:
    EXCHANGED = auto()  # it has not been validated
    REPORTED = auto()  # its validation was sent or declined


class TrainerRun(EndingRun):
    """The `ScriptRun` of `umbel.script.attach`, whose arguments it holds.

    Attributes:
        resumed: The checkpoint that the trainer has to resume from after a restart. None once its round has begun.
        has_exchanged: A round has ended since the script was started.
        is_capped: The run has been CAPPED, so the trainer has to stop. It stays True in the states that follow.
        monitored: The keys of the metrics on which the trainer bases decisions.
        without_validation: The notice for a round that the job would evaluate, if the trainer never validates.
    """

    _folder: Path  # that of the last checkpoint

    def __init__(
        self,
        client: ClientLink,
        *,
        is_test_silo: bool,
        examples: int | None,
        held_out: int | None,
        steps: int | None,
        keep: Sequence[Any],
    ) -> None:
        super().__init__(client)
        self.is_test_silo = is_test_silo
        self.round_steps = steps
        self.resumed: Path | None = None
        self.has_exchanged = False
        self.is_capped = False
        self.without_validation = ""
        self.monitored: Sequence[str] = ()
        self.best = BestWeights()
        self.metrics = LoggedMetrics(client)
        self.training_loss = TrainingLoss()
        self.final_validation = FinalValidation(self, client)
        self._declared_counts = {"examples": examples, "held_out": held_out}
        self._keep = list(keep)
        self._step_limit = math.inf  # the step after which the open round pauses or is cut short
        self._closes_by_itself = False  # the closing weights come from a trainer's setting, and not from the script
        self._restart = client.resumed  # the checkpoint with which this process has started
        if self._restart:
            self._folder = self._restart.folder
            self._closed_before_restart = self._restart.closing
            self.resumed = self._folder / TRAINER

    @property
    def state(self) -> RunState:
        """Where the run is. It is derived, not stored, because `ScriptRun` also changes `_epoch` and `_round`."""
        if self._epoch is Epoch.EXCHANGED:
            return RunState.EXCHANGED
        if self._epoch is Epoch.REPORTED:
            return RunState.REPORTED
        if self._round is None:
            return RunState.READY
        match self._round.work:
            case Work.COUNTS:
                return RunState.TRAINING
            case Work.DISCARDED:
                return RunState.CAPPED if self.is_capped else RunState.REPEATING
            case Work.SKIPPED:
                return RunState.SKIPPING

    @property
    def reads_sample(self) -> bool:
        return self._client.reads_sample

    @property
    def has_open_round(self) -> bool:
        return bool(self._round)

    @property
    def is_over(self) -> bool:
        """Whether the trainer has to stop after its validation: the job has ended, or has had its closing round."""
        return self.is_capped or self._closed_before_restart

    def remark(self, about: str, text: str) -> None:
        self._client.remark(about, text)

    # ---- the start

    @contextlib.contextmanager
    def fitting(self, method: str) -> Iterator[None]:
        """Surrounds the trainer's one call of ``method``, with all its rounds."""
        if self.started:
            raise ScriptError(f"`{method}` is called a second time; put all phases of the training into one call")
        if self.resumed:
            self.best.restore(self._folder)
        with self._in_loop():
            yield
            if not self.started:
                raise ScriptError(
                    f"`{method}` has ended before its first batch; the data or the sample is too small, or a Tuner "
                    "has called it, which has to come before `attach`"
                )
            self.end_round()
        self._finish_training()

    def check_ranks(self, used: int, remedy: str) -> None:
        """Checks that the trainer uses exactly the ranks that the silo has started.

        Raises:
            ScriptError: The numbers of ranks differ.
        """
        if used != self._client.ranks:
            raise ScriptError(
                f"the trainer's number of ranks is {used}, but Umbel has started {self._client.ranks} here (by --ranks "
                f"or the resource umbel.dev/tasks, and at the server always 1); {remedy}"
            )

    def count_examples(self, which: str, data: Any) -> int:
        """Returns the argument of `attach` that ``which`` names, "examples" or "held_out". If the script has left it
        out, returns the whole silo's number of examples in a dataset or a DataLoader, or raises ScriptError."""
        return self.choose_count(which, count_silo_examples(data, self._client.ranks))

    def choose_count(self, which: str, counted: int | None) -> int:
        """Like `count_examples`, with a number that the trainer's module has counted, or None."""
        count = self._declared_counts[which] or counted
        if count is not None:
            return count
        kind = "training" if which == "examples" else "held-out"
        raise ScriptError(f"the {kind} examples cannot be counted; pass their number, as in `attach(…, {which}=500)`")

    def start(self, weights: Weights, examples: int, monitored: Iterable[str] = (), keep: Sequence[Any] = ()) -> None:
        """Describes the model to the client, and waits for the first task.

        Args:
            monitored: The metrics on which the trainer bases decisions.
        """
        self._kept = KeptObjects([*self._keep, *keep], history=self._history)
        weights.check_optimizers(self._keep)
        self._start(weights, examples, has_trainer=True)
        self.monitored = list(monitored)
        self.metrics.check_monitored(self.monitored)

    def fetch_initial_model(self) -> Named:
        """Yields the tensors of the job's initial model, if the training is about to begin with it. Read them all."""
        task = self._client.task
        is_initial = (task.kind, task.round) in (("train", 1), ("evaluate", 0)) and not self._restart
        return self._client.fetch(MODEL) if is_initial else ()

    # ---- a round

    def begin_round(self, planned: int, save: Callable[[Path], object] = lambda path: None) -> None:
        """Opens a round of ``planned`` steps, or 0 if unknown. ``save`` writes the trainer's checkpoint."""
        self.training_loss.clear()
        if self.resumed:
            self._resume_round(planned)
        elif self._holds_last_evaluation():
            # No round follows. Waiting for one would decline the evaluation, which a `FinalValidation` may yet answer.
            self.was_cut_short = True
            self._cap(planned)
        elif self._await_round(planned):
            self._save_top(save)

    def _resume_round(self, planned: int) -> None:
        """Opens the first round after a restart, which has its checkpoint already."""
        assert self._restart is not None
        self.resumed = None
        self._kept.restore(self._folder, self._client)
        self._notice("resumed")
        if self._restart.at_top:  # the checkpoint's round is not committed yet, so its steps count
            self._await_round(planned)
        else:
            self._open_discarded_round(planned, step_limit=self._restart.steps or math.inf)

    def _holds_last_evaluation(self) -> bool:
        """Whether the unanswered task is the evaluation of the job's last round."""
        task = self._client.task
        return self.has_unanswered_evaluation and 0 < task.rounds <= task.round

    def _await_round(self, planned: int) -> bool:
        """Waits for the job's next round. Returns True if the run is then TRAINING, and False if it is CAPPED."""
        self._epoch = Epoch.TRAINING
        self._round = self._begin_round()
        if self._round is None:
            self._cap(planned)
            return False
        self._round.planned = planned
        self._step_limit = self._allowed_steps(self._round)
        return True

    def _cap(self, planned: int) -> None:
        self.is_capped = True
        self._open_discarded_round(planned, step_limit=1)

    def _open_discarded_round(self, planned: int, step_limit: float) -> None:
        """Lets the trainer make steps whose result the global model will replace, as in REPEATING and CAPPED."""
        self._epoch = Epoch.TRAINING
        self._round = ScriptRound(Work.DISCARDED, planned=planned)
        self._step_limit = step_limit

    def _save_top(self, save: Callable[[Path], object]) -> None:
        """Writes the checkpoint at the top of a round: the kept objects, the trainer's own, and its best weights."""
        self._folder = self._client.gather(new_folder(self._client.checkpoints))[0]  # all ranks write into one
        # The position is not used, since the trainer's own checkpoint has it.
        save_kept = self._kept.saver(LoopPosition(0, 0), self._client, self._folder)
        save_kept()
        with writing(self._folder):
            save(self._folder / TRAINER)
            if self._client.rank == 0 and not self.best.save(self._folder):
                self.remark("best not kept", BEST_NOT_KEPT)
        self._client.gather(None)  # the folder is complete once every rank is here
        self._offer_top(self._folder)

    def _prepare_checkpoint(self, current: ScriptRound, *, paused: bool) -> tuple[Checkpoint, Callable[[], None]]:
        # The folder was written at the top of the round, so nothing is left to save.
        steps = current.done if paused else None
        return Checkpoint(self._folder, steps, self._stage is Stage.CLOSED), lambda: None

    def step(self) -> bool:
        """Counts a step, and pauses at the deadline. Returns whether the rest of the round has to be left out."""
        current = self._round
        if current is None:
            return False
        current.done += 1
        if current.done == current.planned:  # the round ends here anyway
            return False
        match self.state:
            case RunState.SKIPPING:  # an earlier call has already returned True
                return False
            case RunState.REPEATING | RunState.CAPPED if current.done >= self._step_limit:
                current.work = Work.SKIPPED
            case RunState.TRAINING if current.done >= self._step_limit or self._client.is_stopped():
                self._pause(current)  # this leads to SKIPPING, unless the job attempts the round again
                self._step_limit = self._allowed_steps(current)
        return current.work is Work.SKIPPED

    def end_round(self) -> None:
        """Exchanges the weights, unless that has been done."""
        if self._round:
            self._epoch = Epoch.EXCHANGED
            self._end_round(self._round, self.training_loss.to_metrics(self._client))
            self.has_exchanged = True
            self.best.note_model(self._model.loaded_digest, self._loaded_round)
            if self.without_validation and self._client.task.kind == "evaluate":
                self.remark("no validation", self.without_validation)

    def begin_again(self) -> None:
        """Drops the open round, since the trainer has started its loop anew. The weights stay as they are.

        A strategy that watches the steps counts them and measures distances from the round's top. For such a one, the
        weights return to the global model.
        """
        if self._round and self._round.watched:
            self._model.load()
        if self.state is RunState.REPEATING:  # it has to be repeated again, from the same checkpoint
            self.resumed = self._folder / TRAINER
        self._round = None
        self._optimizer_hooks.close()

    # ---- its validation

    @property
    def has_unanswered_evaluation(self) -> bool:
        """Whether the job waits for the metrics of the model that a round of this process has led to."""
        return self.state is RunState.EXCHANGED and self.has_exchanged and self._client.task.kind == "evaluate"

    def has_global_weights(self) -> bool:
        """Whether the weights are still those that were last loaded."""
        try:
            return not self._model.has_changed()
        except ScriptError:  # after its training, the script may take the model apart
            return False

    def check_validated_weights(self) -> None:
        """Declines the evaluation if the weights are not the global model.

        Call it at a validation's first batch. A callback may have swapped in its average for just that time.
        """
        if self.state is RunState.EXCHANGED and self._model.has_changed():
            self._refuse_other_weights()

    def _refuse_other_weights(self) -> None:
        """A callback's average may be validated on purpose. That is only wrong if the trainer decides by the result."""
        if self.monitored:
            super()._refuse_other_weights()
        self._epoch = Epoch.REPORTED
        self.remark("other weights", OTHER_WEIGHTS)
        self._answer_evaluations(Nothing())

    def _note_unpublished(self, name: str) -> None:
        if name in self.metrics.find_names(self.monitored).values():
            raise WrongResult(failure_codes.MONITORED_WITHHELD, name)
        super()._note_unpublished(name)

    def pool_metrics(self, examples: int, logged: Mapping[str, Any]) -> dict[str, float]:
        """Reports those of a trainer's metrics that the job has. Returns their pooled values, by the same keys."""
        names = self.metrics.find_numbers(logged)
        if not names:
            if self.state is not RunState.REPORTED:
                self.remark("no metrics", NO_METRICS)
            return {}
        values = self.report(examples, {name: logged[key] for key, name in names.items()})
        return {key: values[name] for key, name in names.items()}

    def report(self, examples: int, metrics: Mapping[str, Any]) -> dict[str, float]:
        """Returns the pooled metrics, and sends the silo's own if they are the first after an exchange.

        A trainer has other validations too, such as a sanity check.
        """
        self.metrics.note_reported(metrics)
        if self._closed_before_restart and self._stage is Stage.IN_LOOP:
            # The trainer only repeats its last round. The open evaluation is for the code after the training.
            return self._get_published(metrics)
        if self.state is RunState.EXCHANGED or self._stage in (Stage.AFTER_LOOP, Stage.CLOSED):
            return super().report(examples, metrics)
        return self._get_published(metrics)

    # ---- a validation without a training

    def begin_initial_validation(self) -> bool:
        """Loads the initial model if the silo has to evaluate it, and returns whether the trainer should validate now.

        Call it before `begin_round`. The silo ends this process afterward, and starts another one for round 1.
        """
        is_due = self._client.task.kind == "evaluate" and self._client.task.round == 0
        if is_due:
            self.begin_test()
        return is_due

    def begin_test(self) -> None:
        """Loads the task's model, for a validation without a training before it."""
        self._epoch = Epoch.EXCHANGED
        self._model.load()

    def next_test(self) -> bool:
        """In a test silo, answers the last task if the validation has not. Returns whether another model waits."""
        if self.state is not RunState.REPORTED:
            self._answer_evaluations(Nothing())
        return self._has_model_to_test

    # ---- after the training

    def _finish_training(self) -> None:
        """Runs a closing round if the trainer may have loaded its best or averaged weights at its end."""
        self.best.check_files()
        if self.is_test_silo or self._closed_before_restart:
            self._model.load()
            if self._closed_before_restart and self.closes_by:
                self._stage = Stage.CLOSED
                self._take_closing_model()
        elif self._model.was_loaded() and (self.closes_by or self._model.has_changed()):
            if self._client.task.plain_mean:
                self._closes_by_itself = bool(self.closes_by)
                self._run_closing_round({})
            elif self._classify_weights() is FinalWeights.OTHER:  # restored weights are judged at the script's end
                raise WrongResult(failure_codes.CLOSING_ROUND_UNSUPPORTED, "the trainer changes the weights at its end")

    def exchange(self, metrics: Mapping[str, Any]) -> bool:
        """Runs the closing round that the script asks for, unless the trainer's end has taken it."""
        if self._stage in (Stage.BEFORE_LOOP, Stage.IN_LOOP):
            raise ScriptError("`exchange` is called before the trainer's end; `attach` exchanges by itself until then")
        if self._stage is Stage.CLOSED:
            if self._client.task.kind != "finish" and self._model.has_changed():
                raise ScriptError(CLOSED)
        elif self.is_test_silo:
            self._model.load()  # in place of whatever the script has loaded
        else:
            self.final_validation.send_held_back()
            self.metrics.note_reported(metrics)
            self._follow_evaluated_copy()
            self._run_closing_round(self._check_metrics("exchange", metrics))
        return True

    def _find_round(self, digest: bytes) -> int:
        return max(0, self.best.find_round(digest, self._model.loaded_digest))

    def _describe_closing(self) -> ClosingUpdate:
        """If the closing weights are the global model of an earlier round, names that round."""
        best_round = self.best.find_round(self._model.identify(), self._model.loaded_digest)
        # Weights that the script has chosen in a way of its own may be meant to differ between the silos.
        if not (self.closes_by or self.best.list_paths() or (self._closes_unasked and best_round > 0)):
            return ClosingUpdate(restored_round=max(0, best_round))
        if best_round == LOST_BEST:
            self.remark("best lost", BEST_LOST)
        return ClosingUpdate(best_round=best_round, by_trainer=self._closes_by_itself)

    def end(self) -> None:
        self.final_validation.send_held_back()
        # A process that has made only a part of the training may have had no validation.
        if not self.is_test_silo and (self.metrics.seen or not (self._restart or self.was_cut_short)):
            self.metrics.refuse_missing()
        super().end()

    # ---- the calls of a script's own loop, which are mistakes here

    def hand_over(self) -> ClientLink:
        raise ScriptError("`attach` is called a second time; a script has one trainer")

    def rounds(self, *_: Any) -> Iterator[Any]:
        raise ScriptError("`rounds` is called after `attach`; a script has one loop or one trainer")

    def steps(self, loader: Iterable[Any]) -> Iterator[Any]:
        raise ScriptError("`steps` is called after `attach`, which ends an epoch at the deadline by itself; remove it")
