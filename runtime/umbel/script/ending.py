"""What follows a script's loop: its closing round, its final `report`, and its end.

The closing round is one more exchange, without a training. A script asks for it by `exchange`, and a trainer by its
settings. Otherwise it depends on the weights that the script has at its final `report`, or else at its end:

    the last global model           a closing round only for that `report`, which needs an evaluation to answer
    an earlier global model         a closing round, since the script has gone back to its best weights
    the work of an open round       a closing round, since a `break` has come before the exchange
    any others, as if fine-tuned    they stay in the silo, and the job says so

A script may instead evaluate a copy of its module, as after ``model = best``. If that copy is an earlier global model,
it takes the module's place. Metrics of any other copy are not the job's, and are withheld.

Under masks, a closing round follows any change, so that it does not tell the server which of these holds.

If the closing round makes a model that the script has validated before, and the script reports nothing new, the silo
sends that validation again. So the job's final model has its metrics and its gain.
"""

import contextlib
import math
import sys
from abc import abstractmethod
from collections.abc import Callable, Mapping
from enum import Enum, auto
from typing import TYPE_CHECKING, Any

from umbel.common.contracts import failure_codes
from umbel.common.contracts.closing_round import ClosingUpdate
from umbel.script.client_link import ClientLink
from umbel.script.errors import FrozenChanged, ScriptError
from umbel.script.messages import Nothing, Trained, Validated
from umbel.script.model import ScriptModel
from umbel.script.reported_values import convert_to_floats
from umbel.script.run import Epoch, ScriptRound, ScriptRun, Stage, Work
from umbel.sdk.api import Unsupported, WrongResult
from umbel.sdk.reported_metrics import ScriptMetrics

if TYPE_CHECKING:
    from umbel.script.evaluated_copies import EvaluatedCopies

# Why a `report` after the loop cannot publish a value.
NOT_PUBLISHED = {
    "undeclared": "the job has not declared it; add it to spec.metrics",
    "late report": "the weights are not the job's model, or its strategy allows no closing round",
    "second report": "the closing round's model was already evaluated; pass all final metrics in one call",
    "no evaluation": "the job has not asked this silo to evaluate a closing round",
    "changed after closing": "the weights are not those that the closing round has made; load them before `exchange`",
    "same closing": "the closing round has sent unchanged weights, so published metrics keep their values; give the "
    "results of a test set new names in spec.metrics, as in {name: test_loss}, and restore weights with "
    "`load_state_dict`",
    "other module": "the script has evaluated a copy of the module that `rounds` or the trainer got, with other "
    "weights; load the final weights into that module with `load_state_dict`, and evaluate only that",
    "withheld": "the job has withheld the result; check that the examples reach spec.privacy.minCohort and "
    "minExamples, and that the call comes within spec.evaluation.timeoutSeconds",
}


class FinalWeights(Enum):
    """What a script has made of its weights since the last global model was loaded."""

    UNCHANGED = auto()  # except for their device, their dtype, and buffers that a forward pass changes
    RESTORED = auto()  # they are an earlier global model, perhaps in half precision
    OTHER = auto()
    UNSENDABLE = auto()  # they no longer fit the job's model


class EndingRun(ScriptRun):
    """A `ScriptRun` with its end.

    Attributes:
        until_end: Holds the hooks that watch the code after the loop.
    """

    def __init__(self, client: ClientLink) -> None:
        super().__init__(client)
        self.until_end = contextlib.ExitStack()
        self._closes_unasked = False  # neither the script nor its trainer has asked for the closing round
        self._closed_unchanged = False  # the closing round has sent the global model back as it came
        self._closed_otherwise = False  # its model is not the one that the script has sent unasked
        self._closing_validation: Validated | None = None  # an earlier one of the closing round's model
        self._has_unsent_work = False  # the job lacks a change of the weights, or a `report`, from after the loop
        self._closes_in_handler = False  # the loop was left early, and an exception was pending at the closing round
        self._copies: EvaluatedCopies | None = None  # once the loop of a torch module has ended
        self._replaced_model: ScriptModel | None = None  # the module, once a copy has taken its place
        self._has_run_jobs_model = True  # the last answer of `_follow_evaluated_copy`

    @abstractmethod
    def _find_round(self, digest: bytes) -> int:
        """Returns the round whose global model has this digest, or 0."""

    @abstractmethod
    def _describe_closing(self) -> ClosingUpdate:
        """Returns what is known about the weights of a closing update."""

    def end(self) -> None:
        """Runs the closing round if it is due, and tells the client that the script has ended.

        Raises:
            FrozenChanged: The script has left its loop by `break`, and a frozen weight had changed.
            WrongResult: The script has restored an earlier model, and the job can neither close with it nor keep it.
        """
        self.send_closing_answer()
        if self._change_at_break:
            raise self._change_at_break
        if self._stage is not Stage.CLOSED:
            self._follow_evaluated_copy()
            self._close_if_due(self._classify_weights(), reports=False)
        self.until_end.close()
        if self._stage is Stage.CLOSED and self._client.task.kind == "evaluate":
            self._answer_evaluations(self._closing_validation or Nothing())
        self._client.send(
            Nothing(
                ended=True, cut_short=self.was_cut_short, late_report=self._has_unsent_work and not self.is_test_silo
            )
        )

    def end_after_error(self, error: BaseException) -> None:
        """Runs the closing round if it is due, so that an error after the loop does not cost the best weights.

        Its evaluation is left to the corrected script, which may have a final `report`. An error inside the loop ends
        the generator of `rounds` just as a `break` does, so then only a later change of the weights counts.
        """
        self.send_closing_answer()
        has_left_loop = self._stage is Stage.AFTER_LOOP and (self.has_trained or self._left_with_global_model)
        if not has_left_loop or self.is_test_silo or isinstance(error, Unsupported):
            return
        self._follow_evaluated_copy()
        final = self._classify_weights()
        if final is FinalWeights.RESTORED or self._client.task.job.has_masks:  # other weights may be unfinished
            with contextlib.suppress(Unsupported):  # the script's own error is reported
                self._close_if_due(final, reports=False)

    @property
    def may_have_closed_too_early(self) -> bool:
        """Whether an error, and not a `break`, may have led to the closing round, as through a `finally` block."""
        return self._stage is Stage.CLOSED and self._closes_in_handler

    def _note_pending_error(self) -> None:
        self._closes_in_handler |= sys.exception() is not None and not (self.has_trained or self.is_test_silo)

    # ---- copies of the module

    def _leave_loop(self) -> None:
        super()._leave_loop()
        if self.started and self._model.weights.description.addresses is not None and self._client.task.job.has_checks:
            from umbel.script.evaluated_copies import EvaluatedCopies  # imports torch

            self._copies = self.until_end.enter_context(contextlib.closing(EvaluatedCopies(self._model.weights)))

    def note_evaluated(self, module: Any) -> None:
        """Notes a module that a trainer evaluates, which need not call its `forward`."""
        if self._copies:
            self._copies.note(module)

    def _follow_evaluated_copy(self) -> bool:
        """Lets a copy of an earlier global model replace the module, if the script has evaluated nothing else.

        Returns:
            Whether what the script has evaluated last may be the job's model.
        """
        if self._copies is None:
            return True
        copies, has_module_run, has_other_layers = self._copies.take()
        has_any_run = bool(copies) or has_module_run or has_other_layers
        is_jobs_model = (has_module_run or not has_other_layers) if has_any_run else self._has_run_jobs_model
        with contextlib.suppress(ScriptError):  # the script has taken the module or its copy apart
            others = [model for model in map(self._model.with_weights, copies) if not self._is_like_module(model)]
            earlier = [model for model in others if self._is_global(model)]
            if earlier and len(copies) == 1 and not has_module_run and self._may_replace_module():
                self._replaced_model = self._model
                self._model = earlier[0]
                is_jobs_model = True
            elif has_module_run and self._replaced_model and not self._is_like_module(self._replaced_model):
                is_jobs_model = False
            elif others:
                is_jobs_model = not earlier and (has_module_run or len(others) < len(copies))
            # The script may take a copy for its result, which the job cannot follow. A fine-tuned one stays local.
            is_accounted_for = is_jobs_model or has_module_run or (self._copies.has_fine_tuned and not earlier)
            self._has_unsent_work |= not is_accounted_for and self._may_replace_module()
        self._has_run_jobs_model = self._client.gather(is_jobs_model)[0]
        return self._has_run_jobs_model

    def _may_replace_module(self) -> bool:
        """Not if the script has loaded an earlier model into the module, and has thus chosen that one."""
        if self._stage is not Stage.AFTER_LOOP:
            return False
        digest = self._model.digest_before_cast()
        return digest == self._model.loaded_digest or not self._find_round(digest)

    def _is_like_module(self, copy: ScriptModel) -> bool:
        if copy.digest_before_cast() == self._model.digest_before_cast():
            return True
        return self._stage is Stage.CLOSED and not self._closed_otherwise and copy.equals_task_model()

    def _is_global(self, copy: ScriptModel) -> bool:
        """A test silo remembers no earlier models, but its task has that of the closing round."""
        return copy.equals_task_model() if self.is_test_silo else bool(self._find_round(copy.digest_before_cast()))

    # ---- the closing round

    def _classify_weights(self) -> FinalWeights:
        """Returns the answer for rank 0, whose weights are sent. The other ranks need not have loaded them."""
        try:
            if not self._model.has_changed():
                final = FinalWeights.UNCHANGED
            elif self._find_round(self._model.identify()):
                final = FinalWeights.RESTORED
            else:
                final = FinalWeights.OTHER if self._model.differs_in_parameters() else FinalWeights.UNCHANGED
        except ScriptError as error:  # the script has taken the model apart, or has changed its frozen weights
            self._has_unsent_work |= isinstance(error, FrozenChanged)
            final = FinalWeights.UNSENDABLE
        return self._client.gather(final)[0]

    def _close_if_due(self, final: FinalWeights, *, reports: bool) -> None:
        """Runs a closing round that the script has not asked for; see the table at the top of this file."""
        task = self._client.task
        if final is FinalWeights.UNSENDABLE:
            return
        if self.is_test_silo:
            if self._closing_answer is not None or (task.kind == "evaluate" and 0 < task.closing_round == task.round):
                self._closes_unasked = True
                self._close_as_test_silo()
                self._take_closing_model()
            return
        self._note_pending_error()
        if not (self.has_trained or self._checked_at_break):
            self._end_training()
        has_open_work = final is FinalWeights.OTHER and self._round is not None and self._round.work is Work.COUNTS
        sends_any = task.job.has_masks or bool(self.closes_by)
        is_due = sends_any if final is FinalWeights.OTHER else reports or final is FinalWeights.RESTORED
        if has_open_work or self._closed_before_restart or (is_due and task.plain_mean):
            self._closes_unasked = True
            self._run_closing_round({})
        elif final is FinalWeights.RESTORED and not task.job.keeps_best:
            raise WrongResult(failure_codes.BEST_WEIGHTS_DROPPED)
        elif final is FinalWeights.OTHER:
            self._has_unsent_work = True

    def _run_closing_round(self, metrics: Mapping[str, float]) -> None:
        """Sends what the script has made of its weights since its loop, such as its best ones."""
        self._note_pending_error()
        self._end_training()
        self._stage = Stage.CLOSED
        self._epoch = Epoch.EXCHANGED
        self._optimizer_hooks.close()
        current = self._round if self._round and self._round.work is Work.COUNTS else None  # after a `break`
        self._round = None
        if not self._closed_before_restart:
            if current is None and not self._client.task.plain_mean:
                # It is refused even if the job has ended, so that a trial of few rounds finds the mistake.
                raise WrongResult(failure_codes.CLOSING_ROUND_UNSUPPORTED, "`exchange` after the loop")
            self._await_training()
            if not (self._model.was_loaded() and self._round_to_close):
                return
            # Unchanged weights are sent too, since other silos may have changed theirs.
            self._closed_unchanged = current is None and not self._model.has_changed()
            current = current or ScriptRound(Work.COUNTS, self._round_to_close)
            while self._send_update(current, metrics, paused=False):
                pass
        self._take_closing_model()

    @property
    def _round_to_close(self) -> int:
        """The round for which the task takes a closing update, or 0."""
        task = self._client.task
        return self._loaded_round + 1 if task.kind == "train" or task.may_close else 0

    def _answer_training(self, trained: Trained, save: Callable[[], None]) -> int:
        if self._stage is not Stage.CLOSED:
            return super()._answer_training(trained, save)
        closing = self._describe_closing()._replace(unasked=self._closes_unasked)
        # A cast after the loop has cost no training any precision.
        super()._answer_training(trained._replace(closing=closing, narrowed=""), save)
        return self._round_to_close

    def _take_closing_model(self) -> None:
        """Loads the closing round's model. A script that has not asked for that round keeps any other weights."""
        is_own = self._model.was_loaded() and self._model.equals_task_model()
        validation = self._history.find_validation(self._model.identify()) if is_own else None
        is_own, self._closing_validation = self._client.gather((is_own, validation))[0]
        self._closed_otherwise = self._closes_unasked and not is_own
        if not self._closed_otherwise:
            self._model.load()

    def _close_as_test_silo(self) -> None:
        """Prepares for the `report` after the closing round, in which a test silo has no part."""
        task = self._client.task
        self._stage = Stage.CLOSED
        self._epoch = Epoch.EXCHANGED
        self._closed_unchanged = task.kind == "evaluate" and task.digest == self._answered_digest

    # ---- a `report` after the loop

    def report(self, examples: int, metrics: Mapping[str, Any]) -> dict[str, float]:
        # A `break` goes unnoticed while something, such as tqdm, refers to the generator of `rounds`. So a second call
        # counts as one after the loop, and is a mistake only if the loop goes on.
        if self._stage is Stage.IN_LOOP and self._epoch is Epoch.REPORTED:
            self._has_second_report = True
        elif self._stage in (Stage.BEFORE_LOOP, Stage.IN_LOOP):
            return super().report(examples, metrics)
        return self._report_after_loop(Validated(examples, convert_to_floats(metrics)))

    def _report_after_loop(self, validated: Validated) -> dict[str, float]:
        """Publishes the final metrics if possible. An older pooled value is returned only for the same measurement."""
        self._reported.published |= self._client.task.published
        pooled = self._reported.find_repeated(validated)
        is_jobs_model = self._follow_evaluated_copy()
        if self._stage is not Stage.CLOSED:
            final = self._classify_weights()
            # If the loop may still go on, only restored weights show that the script has left it.
            if self._stage is Stage.AFTER_LOOP or final is FinalWeights.RESTORED:
                self._close_if_due(final, reports=True)
        if self._stage is Stage.CLOSED:  # no later evaluation can be published
            self.until_end.close()
        declared = self._select_declared(validated)
        current_names, reason = self._send_final_metrics(declared) if is_jobs_model else (set(), "other module")
        self._has_unsent_work |= not is_jobs_model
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
        declared = {name: value for name, value in validated.metrics.items() if name in task.job.metrics}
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
        if self._stage is not Stage.CLOSED:
            self._has_unsent_work = True
            return set(), "late report"
        if self._epoch is Epoch.REPORTED:
            return set(), "second report"
        self._epoch = Epoch.REPORTED
        self._check_metrics("report", validated.metrics)
        if not is_awaited:
            return (names if self._closed_before_restart else set()), "no evaluation"
        if self._closed_otherwise or self._model.has_changed():
            self._has_unsent_work = True
            self._answer_evaluations(self._closing_validation or Nothing())
            return set(), "changed after closing"
        if self._closed_unchanged or not names:
            return self._send_new_names(validated), "same closing"
        metrics = self._reported.resolve_names(validated.metrics, self._client.task.job.metrics)
        self.send_validation(Validated(validated.examples, metrics))
        return names, "withheld"

    def _send_new_names(self, validated: Validated) -> set[str]:
        """Answers the evaluation of a closing round that has changed nothing, and returns the newly sent names.

        Published metrics are not replaced: the script may have measured another module than it has sent, as after
        ``model = torch.load(…)``. Without a new name, the last validation is sent again.
        """
        metrics = ScriptMetrics()
        if self._reported.has_new_name(validated.metrics):
            metrics = self._reported.resolve_names(validated.metrics, self._client.task.job.metrics)
        for name in self._reported.published:
            metrics.pop(name, None)
        if metrics:
            self.send_validation(Validated(validated.examples, metrics))
        elif self._closing_validation:
            self.send_validation(self._closing_validation)
        else:
            self._answer_evaluations(Nothing())
        return set(metrics)
