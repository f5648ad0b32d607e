"""Carries the optimizers that a script makes once, and their learning-rate schedulers, from round to round.

Such an optimizer is made before round 1: at import time, or in the factory. Left alone, it would lose its momentum
and its place in the schedule when the process restarts, keep the steps of an attempt that did not count, and be shared
by all clients of a simulation. So its state is stored in the silo's committed state after each training, and put back
whenever the object holds another one.

The script never hands these objects to Umbel. They are found among the live objects, by the parameters that they hold.
"""

from __future__ import annotations

import contextlib
import gc
import hashlib
import io
import pickle
from collections.abc import Iterator, Mapping
from typing import Any
from weakref import WeakKeyDictionary

import numpy as np
import torch
from torch.optim import Optimizer
from torch.optim.lr_scheduler import LRScheduler
from torch.optim.optimizer import register_optimizer_step_pre_hook

from umbel.sdk.context import Context
from umbel.sdk.reported_metrics import Remark

IN_PROCESS = Remark(
    "optimizer in process",
    "`train` keeps an optimizer whose state Umbel cannot store, so a restart would change the result; make it and its "
    "scheduler at the top of the file or in the module's __init__, or make new ones in each call",
)
STEPPED_OUTSIDE = Remark(
    "scheduler outside train",
    "a scheduler is stepped outside `train`, as in `evaluate`. Such steps are lost in a simulation and at a restart; "
    "step it in `train`",
)
UNSTORABLE = (pickle.PicklingError, AttributeError, TypeError, KeyError)  # KeyError: an unknown parameter was added

# Several silos of a simulation may use one optimizer. The first one to find it sees its initial state.
_records: WeakKeyDictionary[Optimizer, Record] = WeakKeyDictionary()


class Record:
    """What is known of one optimizer. ``initial``: its state before any round. ``holds``: a digest of the state that it
    has now, or None if that is unknown."""

    def __init__(self, initial: bytes) -> None:
        self.initial = initial
        self.holds: bytes | None = None
        self.positions: list[int] = []  # of its schedulers, when it was last saved


class KeptOptimizer:
    """An optimizer that outlives the calls of `train`, with its schedulers."""

    def __init__(self, optimizer: Optimizer, schedulers: list[LRScheduler], module: torch.nn.Module) -> None:
        self.optimizer = optimizer
        self.schedulers = sorted(schedulers, key=lambda it: (type(it).__name__, _numbers(vars(it))))
        self._parameters = list(dict.fromkeys([*module.parameters(), *_held(optimizer)]))
        self._places = {parameter: place for place, parameter in enumerate(self._parameters)}
        if optimizer not in _records:
            _records[optimizer] = Record(self._serialized())
        self._record = _records[optimizer]
        self.is_stored = True  # False once that has failed: then the state stays in the process

    def sort_key(self) -> tuple[Any, ...]:
        """Puts several optimizers into the same order in every process."""
        places = [self._places[parameter] for parameter in _held(self.optimizer)]
        return places, type(self.optimizer).__name__, _numbers(self.optimizer.defaults)

    def restore(self, saved: Any | None, always: bool) -> None:
        """Sets the state to a result of `save`. Unless ``always``, an optimizer that has this state is not touched."""
        data = self._record.initial if saved is None else saved.data
        if always or self._record.holds != hashlib.sha256(data).digest():
            self._load(data)
        self._record.holds = None

    def save(self) -> Any | None:
        """Returns the state as an array of bytes, or None if it is still the initial one, as with plain SGD."""
        data = self._serialized()
        self._record.holds, self._record.positions = hashlib.sha256(data).digest(), self._positions()
        return None if data == self._record.initial else np.frombuffer(data, np.uint8)

    def was_scheduled_outside(self) -> bool:
        """Whether a scheduler has been stepped since the last training ended."""
        return self._record.holds is not None and self._record.positions != self._positions()

    def has_unknown_scheduler(self) -> bool:
        """Whether a scheduler that was made during a training, and so is not stored, has set the learning rate."""
        return not self.schedulers and any("initial_lr" in group for group in self.optimizer.param_groups)

    def _positions(self) -> list[int]:
        return [getattr(scheduler, "last_epoch", 0) for scheduler in self.schedulers]

    def follow_parameters(self) -> None:
        """Moves restored state to its parameter's device. `train` may move the module after the state was restored."""
        for group in self.optimizer.param_groups:
            counts_on_host = not (group.get("fused") or group.get("capturable"))
            for parameter in group["params"]:
                state = self.optimizer.state.get(parameter, {})
                for name in state.keys() - ({"step"} if counts_on_host else set()):
                    state[name] = _moved(state[name], parameter.device)

    def _serialized(self) -> bytes:
        places, optimizer = self._places, self.optimizer
        groups = [group | {"params": [places[p] for p in group["params"]]} for group in optimizer.param_groups]
        state = {places[key] if isinstance(key, torch.Tensor) else key: it for key, it in optimizer.state.items()}
        state = _moved(state, torch.device("cpu"))
        torch.save((groups, state, [scheduler.state_dict() for scheduler in self.schedulers]), file := io.BytesIO())
        return file.getvalue()

    def _load(self, data: Any) -> None:
        """The groups and the table of states stay the same objects, because wrappers and scripts refer to them.

        The bytes were written by this silo and never leave it, so they may be unpickled.
        """
        groups, state, schedules = torch.load(io.BytesIO(data), map_location="cpu", weights_only=False)
        own = self.optimizer.param_groups
        own[:] = [*own, *({} for _ in groups)][: len(groups)]  # `train` may have added groups
        for group, saved in zip(own, groups, strict=True):
            group.update(saved, params=[self._parameters[place] for place in saved["params"]])
        self.optimizer.state.clear()
        self.optimizer.state.update({self._parameters[k] if isinstance(k, int) else k: it for k, it in state.items()})
        for scheduler, saved in zip(self.schedulers, schedules, strict=False):
            scheduler.load_state_dict(saved)


class KeptOptimizers:
    """All optimizers that hold parameters of a module before its first training. ``search``: there may be some."""

    def __init__(self, module: torch.nn.Module, search: bool) -> None:
        optimizers, schedulers = find(module) if search else ([], [])
        self._kept: list[KeptOptimizer] = []
        for optimizer in optimizers:
            with contextlib.suppress(*UNSTORABLE):
                own = [scheduler for scheduler in schedulers if getattr(scheduler, "optimizer", None) is optimizer]
                self._kept.append(KeptOptimizer(optimizer, own, module))
        self._kept.sort(key=KeptOptimizer.sort_key)
        self._first_round: WeakKeyDictionary[Optimizer, int] = WeakKeyDictionary()  # of the other optimizers

    def __bool__(self) -> bool:
        return bool(self._kept)

    @contextlib.contextmanager
    def carried(self, state: dict[str, Any], ctx: Context) -> Iterator[None]:
        """Gives the optimizers their part of the silo's ``state`` for one training, and stores the result there.

        Each of several ranks may have a state of its own, of which the silo would store one. Theirs is left alone.
        """
        named = {f"optimizer/{n}": it for n, it in enumerate(self._kept) if it.is_stored and ctx.world_size == 1}
        for name, kept in named.items():
            if ctx._dp_sgd is None and kept.was_scheduled_outside():
                ctx._progress.remarks += (STEPPED_OUTSIDE,)
            kept.restore(state.get(name), always=ctx._dp_sgd is not None)  # DP-SGD has tried `train` without noise
        waiting = {kept.optimizer: kept for kept in named.values()}

        def before_step(optimizer: Optimizer, *_: object) -> None:
            if optimizer in waiting:
                waiting.pop(optimizer).follow_parameters()
            elif self._first_round.setdefault(optimizer, ctx.round) != ctx.round and optimizer.state:
                self._first_round[optimizer] = ctx.round
                if all(optimizer is not kept.optimizer for kept in self._kept):
                    ctx._progress.remarks += (IN_PROCESS,)

        with register_optimizer_step_pre_hook(before_step):
            yield
        for name, kept in named.items():
            if kept.schedulers or kept.optimizer not in waiting:
                self._store(kept, name, state, ctx)

    def _store(self, kept: KeptOptimizer, name: str, state: dict[str, Any], ctx: Context) -> None:
        state.pop(name, None)
        if kept.has_unknown_scheduler():
            ctx._progress.remarks += (IN_PROCESS,)
        try:
            if (saved := kept.save()) is not None:
                state[name] = saved
        except UNSTORABLE:
            kept.is_stored = False
            ctx._progress.remarks += (IN_PROCESS,)


def find(module: torch.nn.Module) -> tuple[list[Optimizer], list[LRScheduler]]:
    """Returns the live optimizers that hold a parameter of the module, and all live schedulers."""
    kinds = {*_with_subclasses(Optimizer), *_with_subclasses(LRScheduler)}
    found = [it for it in gc.get_objects() if type(it) in kinds]
    own = set(module.parameters())
    optimizers = [it for it in found if isinstance(it, Optimizer) and not own.isdisjoint(_held(it))]
    return optimizers, [it for it in found if isinstance(it, LRScheduler)]


def is_referred_to(module: torch.nn.Module) -> bool:
    """Whether an optimizer outside the module holds its parameters, and so would not train a copy of it."""
    attributes = {id(value) for part in module.modules() for value in vars(part).values()}
    return any(id(optimizer) not in attributes for optimizer in find(module)[0])


def _with_subclasses(kind: type) -> list[type]:
    subclasses: list[type] = kind.__subclasses__()
    return [kind, *(below for subclass in subclasses for below in _with_subclasses(subclass))]


def _held(optimizer: Optimizer) -> list[torch.Tensor]:
    return [parameter for group in getattr(optimizer, "param_groups", ()) for parameter in group["params"]]


def _numbers(settings: Mapping[str, Any]) -> list[tuple[str, float]]:
    return sorted((name, value) for name, value in settings.items() if isinstance(value, int | float))


def _moved(value: Any, device: torch.device) -> Any:
    if isinstance(value, dict):
        return {name: _moved(item, device) for name, item in value.items()}
    if isinstance(value, list):
        return [_moved(item, device) for item in value]
    return value.to(device) if isinstance(value, torch.Tensor) else value
