"""One run of a trainer under DP-SGD: nothing leaves the silo but noisy updates and counts that will get noise.

It differs from an ordinary `TrainerRun` in four ways:

- A round is never cut short, since its noise is set for all of its steps.
- A round that is repeated after a restart has no budget, so it computes no gradients. Each update's checkpoint also has
  the optimizer's state at the round's end, which is loaded when the repeat ends.
- Metrics come only from `send_counts`, and never from the script.
- A closing round sends only a global model, which the server has had before.

Once the training has spent the budget, a call that asks for more sends nothing, and the job ends with a warning.
"""

import math
import os
import shutil
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Protocol

from umbel.common.contracts import failure_codes
from umbel.frameworks.common import dp_sgd_refusals as refusals
from umbel.script.checkpoint import DIGESTS, SUCCESSOR, new_folder, writing
from umbel.script.checkpoint_tensors import DIGEST
from umbel.script.ending import FinalWeights
from umbel.script.messages import Checkpoint, Trained
from umbel.script.privacy import ScriptPrivacy
from umbel.script.run import ScriptRound, Stage, Work
from umbel.script.trainers.run import RunState, TrainerRun
from umbel.sdk.api import WrongResult
from umbel.sdk.reported_metrics import Remark

OPTIMIZER = "optimizer-at-end.pt"  # in our checkpoint
NOT_REPORTED = f"`report` returns NaN, since {failure_codes.PRIVATE_OWN_METRICS.message}"
NOT_EXCHANGED = "`exchange` has sent nothing, since the weights are no global model, or no closing round is possible"


class NoisySteps(Protocol):
    """What the run needs of the code that makes a trainer's steps private."""

    def describe(self) -> str: ...

    def begin_round(self, number: int, planned: int) -> None: ...

    def confirm_round(self) -> float:
        """Returns the noise multiplier, if all of the round's steps had it. Raises Unsupported."""

    def save_optimizer(self, path: Path) -> None: ...

    def load_optimizer(self, path: Path) -> None: ...


class PrivateRun(TrainerRun):
    """The run of `umbel.script.attach` in a job with differential privacy."""

    is_private = True
    noisy_steps: NoisySteps  # the trainer's module sets it before the start
    _has_end_checkpoint = False  # of the open round
    _untrained: Mapping[str, bytes] = {}  # checksums of the weights that the open round sends, but does not train

    @property
    def privacy(self) -> ScriptPrivacy:
        assert self._client.privacy is not None
        return self._client.privacy

    @property
    def ranks(self) -> int:
        return self._client.ranks

    @property
    def steps_left(self) -> int:
        """Those of the open round."""
        return self._round.planned - self._round.done if self._round else 0

    def send_remark(self, remark: Remark) -> None:
        self._client.send(remark)

    def choose_count(self, which: str, counted: int | None) -> int:
        """The count leaves the silo without noise, so it has to be that of the rows."""
        if self._declared_counts[which] not in (None, counted):
            raise WrongResult(failure_codes.PRIVATE_DECLARED_COUNT, f"{which}=")
        return super().choose_count(which, counted)

    def _describe_noise(self) -> str:
        return "nothing is trained" if self.is_test_silo else self.noisy_steps.describe()

    # ---- a round

    def _begin_round(self) -> ScriptRound | None:
        current = super()._begin_round()
        if self._model.has_changed():  # as by a callback since the exchange, without noise
            self._model.load()
        return current

    def begin_round(self, planned: int, save: Callable[[Path], object] = lambda path: None) -> None:
        super().begin_round(planned, save)
        self._has_end_checkpoint = False
        if self._round is not None and self._round.work is Work.COUNTS:
            self._untrained = self._model.weights.take_untrained_checksums()
            self.noisy_steps.begin_round(self._round.number, planned)

    def _check_untrained(self) -> None:
        """These weights get no noise. The guard of the steps leaves them out, since it would have to copy them."""
        checksums = self._model.weights.take_untrained_checksums()
        for name, expected in self._untrained.items():
            if checksums.get(name) != expected:
                raise refusals.refusal(refusals.CHANGED, repr(name))

    def _pause(self, current: ScriptRound) -> None:
        """Lets the steps go on past the deadline."""

    def end_round(self) -> None:
        if self.state is RunState.REPEATING:
            self.noisy_steps.load_optimizer(self._folder / OPTIMIZER)
        super().end_round()

    def _prepare_checkpoint(self, current: ScriptRound, *, paused: bool) -> tuple[Checkpoint, Callable[[], None]]:
        if self._has_end_checkpoint or self._stage is Stage.CLOSED:
            return super()._prepare_checkpoint(current, paused=paused)
        # The folder from the round's top may be sealed already, so the end gets one of its own.
        top, end = self._folder, new_folder(self._client.checkpoints)
        self._folder = end
        self._has_end_checkpoint = True

        def save() -> None:
            with writing(end):
                _copy_contents(top, end)
                self.noisy_steps.save_optimizer(end / OPTIMIZER)

        return Checkpoint(end), save

    def _answer_training(self, trained: Trained, save: Callable[[], None]) -> int:
        if self._stage is not Stage.CLOSED:
            multiplier = self.noisy_steps.confirm_round()
            self._check_untrained()
        elif self._has_global_model():
            multiplier = math.inf  # no row was read for these weights
        else:
            raise WrongResult(failure_codes.PRIVATE_FINAL_WEIGHTS)
        return super()._answer_training(trained._replace(noise_multiplier=multiplier), save)

    # ---- its validation

    @property
    def awaits_counts(self) -> bool:
        """Whether the job waits for the metrics of the weights that the trainer has now."""
        if self.has_trained and not self.is_test_silo:
            return self.final_validation.is_awaited and self.has_global_weights()
        return self.state is RunState.EXCHANGED and self._client.task.kind == "evaluate"

    def send_counts(self, examples: int, counted: Mapping[str, float]) -> None:
        """Answers the evaluation with metrics to which each example has added a weight of at most 1."""
        for name in {*self.metrics.declared} - {"loss", *self.privacy.dp_sgd.metrics}:
            self.remark(f"{name} withheld", f"{name} is not released, as it lacks a min or a max in spec.metrics")
        if self.has_trained and not self.is_test_silo:
            self.final_validation.report(lambda: examples, {f"eval_{name}": value for name, value in counted.items()})
            self.final_validation.send_held_back()
        else:
            super().report(examples, counted)

    def get_pooled(self) -> dict[str, float]:
        """Returns the last published value of each of the job's metrics, or NaN."""
        return self._get_published(self._client.task.job.metrics)

    def pool_metrics(self, examples: int, logged: Mapping[str, Any]) -> dict[str, float]:
        """Sends nothing: the trainer's evaluation has sent its counts, and ``logged`` has the pooled values."""
        return {}

    def report(self, examples: int, metrics: Mapping[str, Any]) -> dict[str, float]:
        if not self._is_after_training:
            raise WrongResult(failure_codes.PRIVATE_OWN_METRICS)
        self._has_unsent_work = True
        self.remark("not reported", NOT_REPORTED)
        return dict.fromkeys(metrics, math.nan)

    # ---- after the training

    @property
    def _is_after_training(self) -> bool:
        return self._stage in (Stage.AFTER_LOOP, Stage.CLOSED)

    def exchange(self, metrics: Mapping[str, Any]) -> bool:
        if not self._is_after_training or self.is_test_silo or self._may_exchange():
            return super().exchange(metrics)
        self._has_unsent_work = True
        self.remark("not exchanged", NOT_EXCHANGED)
        return False

    def _may_exchange(self) -> bool:
        final = self._classify_weights()
        if self._stage is Stage.CLOSED:
            return final is not FinalWeights.UNSENDABLE and not self._model.has_changed()
        is_sendable = final is not FinalWeights.UNSENDABLE and self._has_global_model()
        return self._closed_before_restart or (is_sendable and self._client.task.plain_mean)

    def end(self) -> None:
        self.metrics.seen.update(self.metrics.declared)  # one without a range is never measured
        super().end()

    def _has_global_model(self) -> bool:
        """Whether the weights and buffers are exactly those of the last global model, or of an earlier one."""
        digest = self._model.digest()
        return digest == self._model.loaded_digest or self._find_round(digest) > 0

    def _close_if_due(self, final: FinalWeights, *, reports: bool) -> None:
        # Restored weights may have been rounded, as by `half`.
        is_own = final is FinalWeights.OTHER or (final is FinalWeights.RESTORED and not self._has_global_model())
        if is_own and not (self.is_test_silo or self._closed_before_restart):
            self._has_unsent_work = True  # also under masks, these weights stay in the silo
        else:
            super()._close_if_due(final, reports=reports)


def _copy_contents(top: Path, end: Path) -> None:
    """Copies a checkpoint without the files that its silo has added to it, such as its digests."""
    added = shutil.ignore_patterns(f"*{DIGESTS}*", f"*{SUCCESSOR}*", f"*{DIGEST}")
    shutil.copytree(top, end, ignore=added, copy_function=_link_or_copy, dirs_exist_ok=True)


def _link_or_copy(source: str, target: str) -> None:
    try:
        os.link(source, target)
    except OSError:  # not every file system has hard links
        shutil.copy2(source, target)
