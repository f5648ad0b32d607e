"""One run of a script that has its own loop over `umbel.script.rounds`.

A restarted script goes on at the top of the open round, from a checkpoint that it has written there.

If it was ended between its exchange and that top, it has only the checkpoint that went with its update. No loop can be
entered in the middle of its body, so the script goes through that epoch again, in which `steps` yields one batch. Then
the checkpoint and the global model replace what it has done. A job with spec.continueFrom begins in the same way.
"""

from __future__ import annotations

import contextlib
import itertools
import math
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, MutableMapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

from umbel.privacy import opacus
from umbel.script.checkpoint import KeptObjects, LoopPosition, NotSaved, new_folder
from umbel.script.errors import ScriptError
from umbel.script.messages import Checkpoint
from umbel.script.run import Epoch, ScriptRound, ScriptRun, Stage, Work
from umbel.script.silo_link import SiloLink
from umbel.script.weights import TreeWeights, Weights
from umbel.sdk.loaders import length_of

T = TypeVar("T")

SECOND_LOOP = "`rounds` is called a second time; put all phases of the training into one loop"
LOW_CAP = "the script needs {0} rounds{1} unless it stops early, but spec.rounds.total is {2}; raise that to {0}"
SHORTER = (
    "`rounds` has fewer items than when its checkpoint was made, so epochs would be left out; loop over all epochs, "
    "also those of the job of spec.continueFrom, and leave the resuming to Umbel"
)
TWICE = (
    "`exchange` is called twice for one item of `rounds`; call it once, and if the second call follows a `break`, give "
    "`rounds` closing=True"
)


class Resuming(NamedTuple):
    """A checkpoint whose place the script has yet to reach. ``in_steps``: it was made at a deadline."""

    checkpoint: Path
    in_steps: bool


class LoopRun(ScriptRun):
    """The `ScriptRun` of `umbel.script.rounds`."""

    def __init__(self, silo: SiloLink) -> None:
        super().__init__(silo)
        self._item = -1  # the index of the current one
        self._last_of_round = -1
        self._length = math.inf
        self._resuming: Resuming | None = None
        self._top: Path | None = None  # a checkpoint from which the next round can begin
        self._body_has_ended = False  # that of the current item

    def rounds(self, items: Iterable[T], model: Any, examples: int, keep: Sequence[Any], every: int) -> Iterator[T]:
        if self.started:
            raise ScriptError(SECOND_LOOP)
        weights = weights_of(model)
        self._kept = KeptObjects(keep)
        weights.check_optimizers(keep)
        self._start(weights, examples)
        self._length = length_of(items) or math.inf
        self._check_cap(every)
        numbered = enumerate(items)
        if self._silo.task.saved:
            self._resume(self._silo.task.saved, numbered)
        with self._in_loop():
            if not self._closed_before_restart:
                yield from self._run_items(numbered, every)

    def _run_items(self, numbered: Iterator[tuple[int, T]], every: int) -> Iterator[T]:
        for index, item in numbered:
            if self._round is None:
                if index <= self._last_of_round:  # its round was committed at the deadline
                    continue
                self._round = self._begin_round()
                if self._round is None:
                    return
                self._last_of_round = int(min(index + every, self._length)) - 1
                if self._top:
                    self._offer_top(self._top)
                    self._top = None
            self._item = index
            self._epoch = Epoch.TRAINING
            self._body_has_ended = False
            yield item
            self._body_has_ended = True
            if self._stage is Stage.CLOSED:
                raise ScriptError(TWICE)
            if self._epoch is Epoch.TRAINING:
                self.exchange({})
            if self._round is None and self._top is None:
                self._save_top()
        if self._round:
            self._end_round(self._round, {})

    def steps(self, loader: Iterable[T]) -> Iterator[T]:
        self._require_loop("steps")
        current = self._round
        if current is None:
            raise ScriptError("`steps` is called after `exchange`; use it only for the batches of the training")
        if opacus.may_split_batches():
            self._notice("split batches")
            yield from loader
            return
        batches = length_of(loader)
        items_left = self._last_of_round - self._item + 1
        current.planned = current.done + batches * items_left if batches else 0
        allowed = self._allowed_steps(current)
        for batch in loader:
            yield batch
            current.done += 1
            if self._resuming and self._resuming.in_steps:
                self._restore()
            time_is_up = current.work is Work.COUNTS and (current.done >= allowed or self._silo.is_stopped())
            if time_is_up and current.done != current.planned:
                self._pause(current)
                allowed = self._allowed_steps(current)
            if current.work is Work.SKIPPED:
                return

    def exchange(self, metrics: Mapping[str, Any]) -> bool:
        if self._has_left_loop():
            self._close(self._declared("exchange", metrics))
            return True
        self._require_loop("exchange")
        current = self._round
        if current is None or self._epoch is not Epoch.TRAINING:
            raise ScriptError(TWICE)
        self._epoch = Epoch.EXCHANGED
        ends_round = current.work is Work.SKIPPED or self._item == self._last_of_round
        if ends_round:
            self._end_round(current, self._declared("exchange", metrics))
        return ends_round

    def _has_left_loop(self) -> bool:
        """For a call of `exchange`. `rounds` does not learn of a `break` while something, such as tqdm, holds it."""
        is_second_call = self._stage is Stage.IN_LOOP and self._epoch is not Epoch.TRAINING
        return self._stage is Stage.AFTER_LOOP or (is_second_call and bool(self.closes_by))

    def hand_over(self) -> SiloLink:
        if self.started:
            raise ScriptError("`attach` is called after the training has begun; a script has one loop or one trainer")
        return self._silo

    def _check_cap(self, every: int) -> None:
        if math.isinf(self._length) or self._silo.task.kind == "finish":
            return
        needed = math.ceil(self._length / every)
        closing = ""
        if self.closes_by:
            needed += 1
            closing = " with its closing round"
        cap = self._silo.task.rounds
        if 0 < cap < needed:
            self._silo.remark("low cap", LOW_CAP.format(needed, closing, cap))

    # ---- checkpoints

    def _checkpoint(self, current: ScriptRound, *, paused: bool) -> tuple[Checkpoint, Callable[[], None]]:
        position = LoopPosition(self._item, self._last_of_round, paused, self._stage is Stage.CLOSED, self._length)
        folder = new_folder(self._silo.checkpoints)
        # Without a further round, a resumed loop would be empty, and the code after it would lack its variables.
        has_next_round = self._last_of_round + 1 < self._length < math.inf and current.number != self._cap
        at_top = self._body_has_ended and has_next_round and not position.closing
        self._top = folder if at_top else None
        return Checkpoint(folder, at_top=at_top), self._kept.saver(position, self._silo, folder)

    def _save_top(self) -> None:
        """Saves the state between two rounds. That is before the next item is taken, which may draw random numbers."""
        # The silo removes unknown folders between two tasks, so the training has to be the current one.
        if self._last_of_round + 1 < self._length and self._await_training() and self._silo.task.wants_top:
            position = LoopPosition(self._item, self._last_of_round, length=self._length)
            folder = new_folder(self._silo.checkpoints)
            with contextlib.suppress(NotSaved):  # the checkpoint of the last update is enough for a restart
                self._kept.saver(position, self._silo, folder, may_link=True)()
                self._top = folder

    def _resume(self, saved: Checkpoint, numbered: Iterator[tuple[int, T]]) -> None:
        """Takes the items that lie before the checkpoint, and restores it, or prepares for that."""
        checkpoint = saved.folder
        position = self._kept.prepare(checkpoint, self._silo)
        if self._length < position.length:
            raise ScriptError(SHORTER)
        self._notice("resumed")
        if position.closing:
            self._closed_before_restart = True
            self._kept.restore(checkpoint, self._silo)
            return
        self._last_of_round = position.last
        for _ in itertools.islice(numbered, position.item + saved.at_top):
            pass
        if saved.at_top:
            self._kept.restore(checkpoint, self._silo)
        else:
            self._resuming = Resuming(checkpoint, position.paused)
            self._round = ScriptRound(Work.SKIPPED)

    def _end_round(self, current: ScriptRound, metrics: Mapping[str, float]) -> None:
        self._restore()
        super()._end_round(current, metrics)

    def _restore(self) -> None:
        if self._resuming:
            self._kept.restore(self._resuming.checkpoint, self._silo)
            self._resuming = None


def weights_of(model: Any) -> Weights:
    torch = sys.modules.get("torch")
    if torch and isinstance(model, torch.nn.Module):
        from umbel.script.torch_weights import TorchWeights  # imports torch

        return TorchWeights(model)
    if not isinstance(model, MutableMapping) or not model:
        raise ScriptError(f"the model is a {type(model).__name__}; give `rounds` a torch module, or a dict of arrays")
    if torch and any(isinstance(value, torch.Tensor) for value in model.values()):
        raise ScriptError("the model is a dict of torch's tensors; give `rounds` their module, or a ParameterDict")
    return TreeWeights(model)
