"""Finds optimizers, schedulers and Opacus accountants that last from round to round, but that no checkpoint has.

A restart would reset them, and pauses and queues are restarts too. An object has to be kept once it steps in a second
round. So one that the script makes anew in each round need not be, and neither does plain SGD with a constant rate.

torch has a hook for the steps of all optimizers. Schedulers and accountants have none, so their public method ``step``
is wrapped while the loop runs.
"""

import contextlib
import importlib
import sys
import weakref
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, NamedTuple

from umbel.common.contracts import failure_codes
from umbel.script.wrappers import observe_calls
from umbel.sdk.api import WrongResult


class Stepped(NamedTuple):
    """An object's first step in its latest round. ``rates`` are an optimizer's learning rates at that step."""

    round: int
    rates: list[float]


class KeepCheck:
    """Watches the steps of one script's loop.

    Args:
        model: The script's torch module, or None.
    """

    def __init__(self, keep: Sequence[Any], model: Any) -> None:
        self._keep = keep
        self._model = model
        self._round = 0  # counted from the start of this process
        self._found: weakref.WeakSet[Any] = weakref.WeakSet()
        self._kept: weakref.WeakSet[Any] = weakref.WeakSet()
        self._unkept: weakref.WeakKeyDictionary[Any, Stepped] = weakref.WeakKeyDictionary()
        self._first_round_by_role: dict[str, int] = {}
        self._renewed_roles: set[str] = set()  # the script makes new objects for these in later rounds
        self._error: WrongResult | None = None

    @contextlib.contextmanager
    def watching(self) -> Iterator[None]:
        with contextlib.ExitStack() as stack:
            if "torch" in sys.modules:
                hooks = importlib.import_module("torch.optim.optimizer")
                stack.enter_context(hooks.register_optimizer_step_pre_hook(lambda own, *_: self._note_step(own)))
                for kind in _list_stepping_classes():
                    stack.enter_context(observe_calls(kind, "step", before=self._note_method_step))
            yield

    def begin_round(self) -> None:
        self._round += 1

    def raise_if_failed(self) -> None:
        """Raises the error of a step again, since the script may have caught it."""
        if self._error:
            raise self._error

    def list_undecided(self) -> dict[str, Any]:
        """Returns the objects, by `describe_role`, that have to be kept if they step again.

        A checkpoint has their states too, so that a job that then fails can be resumed exactly with a corrected
        ``keep``.
        """
        recent = (own for own, stepped in self._unkept.items() if stepped.round >= self._round - 1)
        by_role = {self.describe_role(own): own for own in recent if has_state(own)}
        return {role: own for role, own in by_role.items() if role not in self._renewed_roles}

    def needs_repeated_round(self) -> bool:
        """Whether a restart has to pass through the current round, or no process might ever see two rounds."""
        return self._round == 1 and bool(self.list_undecided())

    def describe_role(self, own: Any) -> str:
        """Returns a name that the object and its wrappers also have in a later process."""
        own = getattr(own, "scheduler", own)  # as in accelerate's wrapper
        kind = "optimizer" if is_optimizer(own) else type(own).__name__
        return f"{kind} {self._list_trained(own)}"

    def trains_model(self, own: Any) -> bool:
        """A gradient scaler counts too. If the model is no torch module, Umbel cannot tell, and so does any object."""
        has_optimizer = is_optimizer(own) or hasattr(own, "optimizer")
        return self._model is None or not has_optimizer or bool(self._list_trained(own))

    def _list_trained(self, own: Any) -> list[int]:
        """Returns the numbers of the model's parameters that an optimizer, or that of a scheduler, trains."""
        groups = getattr(own if is_optimizer(own) else getattr(own, "optimizer", None), "param_groups", ())
        trained = {id(tensor) for group in groups for tensor in group["params"]}
        parameters = self._model.parameters() if self._model is not None else ()
        return [index for index, tensor in enumerate(parameters) if id(tensor) in trained]

    def add_kept(self, found: Iterable[Any]) -> None:
        """Notes objects that are saved without ``keep``, and so are those whose states they include."""
        self._found = weakref.WeakSet(found)

    def has_stepped(self, own: Any) -> bool:
        return own in self._kept or own in self._unkept

    def _note_method_step(self, own: Any, *args: Any, **kwargs: Any) -> None:
        # A scheduler that is told the epoch has no position of its own. Only a plateau's argument is a metric.
        is_told_epoch = kwargs.get("epoch", args[0] if args else None) is not None and not hasattr(own, "patience")
        if not is_told_epoch:
            self._note_step(own)

    def _note_step(self, own: Any) -> None:
        if own in self._kept:
            return
        earlier = self._unkept.get(own)
        if earlier and earlier.round == self._round:
            return
        if earlier is None and self.is_saved(own):
            self._kept.add(own)
            return
        rates = [float(group["lr"]) for group in getattr(own, "param_groups", ()) if group.get("lr") is not None]
        if earlier and (has_state(own) or rates != earlier.rates):
            self._error = WrongResult(failure_codes.STATE_NOT_KEPT, type(own).__name__)
            raise self._error
        self._unkept[own] = Stepped(self._round, rates)
        if earlier is None:
            role = self.describe_role(own)
            if self._first_round_by_role.setdefault(role, self._round) < self._round:
                self._renewed_roles.add(role)

    def is_saved(self, own: Any) -> bool:
        """Whether it is kept, or a kept object's state includes its own, as that of a wrapper does."""
        saved = [*self._keep, *self._found]
        if not contains(saved, own) and self.describe_role(own) not in self._renewed_roles:
            with observe_calls(type(own), "state_dict", before=lambda asked, *_, **__: saved.append(asked)):
                for kept in list(saved):
                    if hasattr(kept, "state_dict"):
                        kept.state_dict()
        return contains(saved, own)


def _list_stepping_classes() -> list[type]:
    classes = list(vars(importlib.import_module("torch.optim.lr_scheduler")).values())
    classes = [kind for kind in classes if isinstance(kind, type) and hasattr(kind, "get_last_lr")]
    unvisited = list(classes)
    while unvisited:  # a script or a library may have schedulers of its own
        subclasses: list[type] = unvisited.pop().__subclasses__()
        classes += subclasses
        unvisited += subclasses
    if accountants := sys.modules.get("opacus.accountants"):
        classes += accountants.IAccountant.__subclasses__()
    return [kind for kind in dict.fromkeys(classes) if "step" in vars(kind)]


def is_optimizer(own: Any) -> bool:
    return hasattr(own, "param_groups")


def is_scheduler(own: Any) -> bool:
    return hasattr(own, "get_last_lr")


def contains(objects: Iterable[Any], own: Any) -> bool:
    """Compares by identity, which arrays and dicts need."""
    return any(other is own for other in objects)


def has_state(own: Any) -> bool:
    """Whether a restart would change the object. ``initial_lr`` shows that a scheduler sets an optimizer's rate."""
    if not is_optimizer(own):
        return True
    entries = (entry.values() if isinstance(entry, dict) else [entry] for entry in own.state.values())
    has_values = any(value is not None for values in entries for value in values)
    return has_values or any("initial_lr" in group for group in own.param_groups)
