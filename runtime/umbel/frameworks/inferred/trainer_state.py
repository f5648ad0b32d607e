"""Carries what the trainers of Lightning and Hugging Face would make anew in each round: callbacks and loss scales.

A plain script calls its start hooks once, and a silo calls them in each round. So a part is restored after these hooks,
and stored before the end hooks can clean up.
"""

import contextlib
import weakref
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import numpy as np
import torch
from torch.utils._pytree import tree_leaves

from umbel.frameworks.common import trainers
from umbel.frameworks.inferred import pickling
from umbel.frameworks.inferred.attributes import ABSENT, NUMBERS, ObjectMark, changes, mark
from umbel.frameworks.inferred.torch import optimizer_state as saving
from umbel.sdk.context import Context, call_of
from umbel.sdk.reported_metrics import Remark

# By the id of a live callback, which may have no hash: the values that its stored attributes had at first.
_first_values: dict[int, dict[str, Any]] = {}


class TrainerPart(ABC):
    """Something that a training changes, and its entry ``key`` in the adapter's part of the silo's ``state``."""

    def __init__(self, key: str, state: dict[str, Any], ctx: Context) -> None:
        self._key = key
        self._state = state
        self._ctx = ctx
        self._stored: dict[Any, Any] = pickling.from_bytes(state[key].data) if key in state else {}

    @abstractmethod
    def restore(self) -> None:
        """Applies the stored entry to this round's trainer."""

    @abstractmethod
    def _entry(self) -> dict[Any, Any]:
        """Returns what the next round needs."""

    def store(self) -> None:
        self._state.pop(self._key, None)
        entry = self._entry()
        if entry:
            self._state[self._key] = np.frombuffer(pickling.to_bytes(entry), np.uint8)

    def _tell(self, remark: Remark) -> None:
        if remark not in call_of(self._ctx).report.remarks:
            call_of(self._ctx).report.add(remark)


class LossScale(TrainerPart):
    """The GradScaler of mixed precision, if ``owner`` has one: a precision plugin or an accelerator."""

    def __init__(self, owner: object, state: dict[str, Any], ctx: Context) -> None:
        super().__init__("loss-scale", state, ctx)
        self._scaler = getattr(owner, "scaler", None)

    def restore(self) -> None:
        if self._scaler is not None and self._stored:
            self._scaler.load_state_dict(self._stored)

    def _entry(self) -> dict[Any, Any]:
        return {} if self._scaler is None else dict(self._scaler.state_dict())


class CallbackState(TrainerPart):
    """What training changes in a script's own callback: in its ``state_dict``, or else in its numbers.

    A number is not stored if a flag or an object changes too. The flag may say what was set up for this trainer, and
    the number may describe the object. The entry has the first and the last value of each name.

    Nor is it stored if the result of ``set_up`` changes, which describes what the next round's trainer will lack.
    """

    def __init__(
        self, callback: Any, key: str, base: type, set_up: Callable[[], object], state: dict[str, Any], ctx: Context
    ) -> None:
        super().__init__(key, state, ctx)
        self._callback = callback
        methods = ("state_dict", "load_state_dict")
        self._declares = all(getattr(type(callback), name, None) is not getattr(base, name, None) for name in methods)
        self._first = _first_values_of(callback)
        self._before: dict[str, Any] = {}
        self.begins_again = f"{key}/unsaved" in state  # what it has set up in round 1 is gone
        self._set_up = set_up
        self._at_start = object()
        self.sees_counters = False  # Umbel chooses which counters it sees, so it matters even if it has no state

    def note_stop(self) -> None:
        """Records that the callback has stopped a training or an epoch."""
        self._state[f"{self._key}/stops"] = np.ones((), np.uint8)

    def stops(self) -> bool:
        """Whether it has stopped a training, or may do so.

        The first stop alone would tell too late: a best loss from the last round has then cut this round short.
        """
        return f"{self._key}/stops" in self._state or trainers.stops_early([self._callback], call_of(self._ctx).counter)

    def restore(self) -> None:
        self._at_start = self._set_up()
        self._set(self._first)  # the script may keep the callback, and use it for all silos of a simulation
        self._before = self._marks()
        for name, (first, _) in list(self._stored.items()):
            if self._declares or repr(first) == repr(self._before.get(name, ABSENT)):
                self._first.setdefault(name, self._before.get(name, ABSENT))
            else:  # the script has computed it for this round
                del self._stored[name]
        self._set({name: last for name, (_, last) in self._stored.items()})

    def _entry(self) -> dict[Any, Any]:
        changed = changes(self._before, self._marks())
        if changed or self.sees_counters:
            remark = self._obstacle(changed)
            if remark:
                self._first.clear()
                self._tell(remark)
                if self._ctx.round == 1 and not self.stops():
                    self._state[f"{self._key}/unsaved"] = np.ones((), np.uint8)
                return {}
        self._first |= {name: first for name, (first, _) in changed.items()}
        return changed

    def _obstacle(self, changed: dict[str, tuple[Any, Any]]) -> Remark | None:
        weights = changed and any(map(_may_be_weights, tree_leaves(self._values())))
        if weights or self.stops():
            return trainers.begins_again(self._callback)
        for name, pair in changed.items():
            if any(isinstance(value, ObjectMark | bool) for value in pair):
                about = f"{type(self._callback).__name__}.{name}"
                return Remark(
                    about,
                    f"{about} has changed and is not a number, so this callback is not saved for the next round; if "
                    "the training depends on it, implement `def state_dict(self)` and `def load_state_dict(self, "
                    "state)` on the callback, with values that can be pickled",
                )
        if self._set_up() != self._at_start:
            name = type(self._callback).__name__
            return Remark(
                f"{name} sets up",
                "the training has changed hooks or settings that do not carry over to the next round's trainer, so "
                f"{name} is not saved, and may count from 0 again; set them up before the first epoch, or compute "
                "them from ctx.round",
            )
        return None

    def _values(self) -> dict[str, Any]:
        if self._declares:
            with contextlib.suppress(AttributeError, TypeError):  # it may need what only the first step sets up
                return dict(self._callback.state_dict())
        return {} if self._declares else vars(self._callback)

    def _marks(self) -> dict[str, Any]:
        return {name: _pickled(value) if self._declares else mark(value) for name, value in self._values().items()}

    def _set(self, marks: dict[str, Any]) -> None:
        if not marks:
            return
        values = self._values()
        for name, value in marks.items():
            if value is ABSENT:
                values.pop(name, None)
            else:
                values[name] = pickling.from_bytes(value) if isinstance(value, bytes) else value
        if self._declares and values:
            self._callback.load_state_dict(values)


def count_hooks(module: torch.nn.Module) -> int:
    """Counts the hooks of the layers and parameters. Umbel removes those that a round has added."""
    tables: list[Any] = []
    for layer in module.modules():
        tables += [layer._forward_pre_hooks, layer._forward_hooks, layer._backward_pre_hooks, layer._backward_hooks]
    for parameter in module.parameters():
        tables += [parameter._backward_hooks, parameter._post_accumulate_grad_hooks]
    return sum(map(len, filter(None, tables)))


def of_callbacks(
    callbacks: Iterable[Any], base: type, set_up: Callable[[], object], state: dict[str, Any], ctx: Context
) -> Iterator[CallbackState]:
    """Yields a part for each callback. ``base`` is the framework's class of callbacks."""
    seen = Counter[str]()
    for callback in callbacks:
        name = type(callback).__name__
        seen[name] += 1
        yield CallbackState(
            callback=callback, key=f"callback/{name}/{seen[name]}", base=base, set_up=set_up, state=state, ctx=ctx
        )


def note_kept(callbacks: Iterable[Any], ctx: Context) -> None:
    """Gives a notice if `train` of the torch adapter uses a callback again whose numbers have changed."""
    for callback in callbacks:
        first = _first_values_of(callback)
        name = type(callback).__name__
        numbers = {key: repr(value) for key, value in vars(callback).items() if isinstance(value, NUMBERS)}
        if first.setdefault("numbers", numbers) != numbers:
            text = (
                f"`train` uses the same {name} in each call, so the callback is reset on restart, and shared between "
                f"simulated silos; write `callbacks=[{name}(…)]` inside `train`, and compute any persistent values "
                "from ctx.round"
            )
            call_of(ctx).report.add(Remark(f"kept {name}", text))


def _first_values_of(callback: Any) -> dict[str, Any]:
    if id(callback) not in _first_values:
        weakref.finalize(callback, _first_values.pop, id(callback))
    return _first_values.setdefault(id(callback), {})


def _may_be_weights(value: Any) -> bool:
    return isinstance(value, torch.nn.Module) or (isinstance(value, torch.Tensor) and value.dim() > 0)


def _pickled(value: Any) -> Any:
    """Returns bytes, or a mark for a value that is not stored."""
    try:
        return ObjectMark(0, object()) if any(map(_may_be_weights, tree_leaves(value))) else pickling.to_bytes(value)
    except saving.UNSTORABLE:
        return mark(value)
