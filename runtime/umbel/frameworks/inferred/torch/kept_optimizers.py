"""Carries the optimizers that a script makes once, and their learning-rate schedulers, from round to round.

Such an optimizer is made before round 1: at import time, or in the factory. Left alone, it would lose its momentum
and its place in the schedule when the process restarts, keep the steps of an attempt that did not count, and be shared
by all clients of a simulation. So its state is stored in the silo's committed state after each training, and put back
whenever the object holds another one. `optimizers_made_in_train` does the same for those that `train` makes.
"""

import contextlib
import hashlib
from collections.abc import Container, Iterator, Mapping
from copy import deepcopy
from typing import Any
from weakref import WeakKeyDictionary, ref

import numpy as np
import torch
from torch.optim import Optimizer
from torch.optim.lr_scheduler import LRScheduler
from torch.optim.optimizer import register_optimizer_step_pre_hook

from umbel.frameworks.inferred import evaluation_steps, pickling
from umbel.frameworks.inferred.torch import optimizer_state as saving
from umbel.frameworks.inferred.torch.optimizer_extras import (
    NOT_FEDERATED,
    OutsideParameters,
    Wrappers,
    accumulated_gradients,
)
from umbel.frameworks.inferred.torch.optimizer_state import IN_PROCESS, STEPPED_OUTSIDE, UNSTORABLE
from umbel.frameworks.inferred.torch.optimizers_made_in_train import OptimizersMadeInTrain, Rehearse
from umbel.sdk.adapter_state import PREFIX
from umbel.sdk.api import Unsupported
from umbel.sdk.context import Context, call_of

SUMMARY = "-summary"  # after an optimizer's name in the silo's state
NO_FOLDER = (
    "`evaluate` steps a scheduler, and a client without ctx.state_dir cannot keep that; set clientState.folders to "
    "true in the simulation's settings, or step the scheduler in `train`"
)

# Several silos of a simulation may use one optimizer. The first one to find it sees its initial state.
_records: WeakKeyDictionary[Optimizer, OptimizerRecord] = WeakKeyDictionary()


class OptimizerRecord:
    """The facts about one optimizer that all silos in a process share.

    Attributes:
        initial: The optimizer's state before any round.
        schedulers: The ids of the schedulers that are stored with it.
        holds: A digest of its current state, or None if that is unknown.
    """

    def __init__(self, initial: bytes, schedulers: set[int], wrappers: Wrappers) -> None:
        self.initial = initial
        self.schedulers = schedulers
        self.wrappers = wrappers
        self.holds: bytes | None = None
        self.positions: list[object] = []  # of its schedulers and wrappers, when it got that state


class KeptOptimizer:
    """An optimizer that outlives the calls of `train`, with its schedulers."""

    def __init__(self, optimizer: Optimizer, schedulers: list[LRScheduler], module: torch.nn.Module) -> None:
        self.optimizer = optimizer
        self.schedulers = saving.in_order(schedulers)
        self._module = module
        self._parameters = saving.known_parameters(optimizer, module)
        self.outside = OutsideParameters(optimizer, module)
        wrappers = _records[optimizer].wrappers if optimizer in _records else Wrappers(optimizer)
        self._parts: list[Any] = [*self.schedulers, self.outside, wrappers]  # each has a state_dict
        if optimizer not in _records:
            _records[optimizer] = OptimizerRecord(self._serialized(), set(map(id, schedulers)), wrappers)
        self._record = _records[optimizer]
        self.is_stored = True  # False once that has failed: then the state stays in the process

    def restore(self, saved: Any | None, always: bool = False) -> bytes:
        """Sets the state to a result of `save`, and returns its digest. Unless ``always``, an optimizer that has this
        state is not touched."""
        data = self._record.initial if saved is None else saved.data
        digest = hashlib.sha256(data).digest()
        if always or self._record.holds != digest:
            saving.load_with(self._own(), self._parts, self._parameters, data)
            self._record.holds = digest
            self._record.positions = self._positions()
        return digest

    def release(self) -> None:
        """Marks the optimizer's state as unknown, because the script is about to change it."""
        self._record.holds = None

    def save(self) -> Any | None:
        """Returns the state as an array of bytes, or None if it is still the initial one, as with plain SGD."""
        data = self._serialized()
        self._record.holds = hashlib.sha256(data).digest()
        self._record.positions = self._positions()
        return None if data == self._record.initial else np.frombuffer(data, np.uint8)

    def summary(self) -> Any:
        """Returns the digest and the settings of the state that was just saved, as a small array of bytes."""
        return np.frombuffer(pickling.to_bytes((self._record.holds, self.settings())), np.uint8)

    def prepare_evaluation(self, saved: Any | None, summary: Any | None) -> tuple[bytes, Any]:
        """Sets a silo's settings. Returns the digest of ``saved``, and the settings to put back afterward.

        With a summary, ``saved`` is not read. For Adam it has twice the size of the model.
        """
        if summary is not None:
            (digest, settings) = pickling.from_bytes(summary.data)
            present = self.settings()
            if len(settings[0]) == len(present[0]):  # else `train` has added a group of parameters
                self.apply(settings)
                return digest, present
        return self.restore(saved), self.settings()

    def settings(self) -> Any:
        """Returns all that a scheduler's step changes. It is small: the state of the parameters is no part of it."""
        groups = saving.groups_of(self._own())
        return groups, [deepcopy(scheduler.state_dict()) for scheduler in self.schedulers]

    def apply(self, settings: Any) -> None:
        saving.set_groups(self._own(), settings[0])
        for scheduler, saved in zip(self.schedulers, settings[1], strict=True):
            scheduler.load_state_dict(deepcopy(saved))

    def schedule(self) -> list[object]:
        """Returns the schedulers' positions and the learning rates, which a script may also set by hand."""
        rates = [float(group.get("lr") or 0) for group in self._own().param_groups]
        return [*map(saving.position, self.schedulers), *rates]

    def was_scheduled_outside(self) -> bool:
        """Whether a scheduler has been stepped since the last training ended."""
        return self._record.holds is not None and self._record.positions != self._positions()

    def _own(self) -> Any:
        return saving.without_wrapped(self.optimizer, self._module)

    def _positions(self) -> list[object]:
        return [*map(saving.position, self.schedulers), repr(self._record.wrappers.state_dict())]

    def _serialized(self) -> bytes:
        return saving.serialized_with(self._own(), self._parts, self._parameters)


class KeptOptimizers:
    """The optimizers that hold parameters of a module before its first training.

    ``search`` is False if the script is known to have none, which saves the search through all live objects.
    """

    def __init__(self, module: torch.nn.Module, search: bool) -> None:
        optimizers, schedulers = saving.find(module) if search else ([], [])
        self._module = module
        self._kept: list[KeptOptimizer] = []
        for optimizer in sorted(optimizers, key=lambda found: saving.sort_key(found, module)):
            own = [scheduler for scheduler in schedulers if getattr(scheduler, "optimizer", None) is optimizer]
            if optimizer in _records:  # another silo's `train` may have added one
                own = [scheduler for scheduler in own if id(scheduler) in _records[optimizer].schedulers]
            with contextlib.suppress(*UNSTORABLE):
                self._kept.append(KeptOptimizer(optimizer, own, module))
        already_kept = [part for kept in self._kept for part in (kept.optimizer, *kept.schedulers)]
        self._later = OptimizersMadeInTrain(module, already_kept)
        self._first_round: WeakKeyDictionary[Optimizer, int] = WeakKeyDictionary()  # of the other optimizers
        self._lost_steps = False  # an evaluation had no folder in which to keep a scheduler's steps

    def __bool__(self) -> bool:
        return bool(self._kept)

    def _optimizers_by_name(self, ctx: Context) -> dict[str, KeptOptimizer]:
        """Returns the optimizers to store, by their keys in the silo's state.

        With several ranks there are none: each rank may have its own state, and the silo would store only one.
        """
        return {f"optimizer/{n}": kept for n, kept in enumerate(self._kept) if kept.is_stored and ctx.world_size == 1}

    @contextlib.contextmanager
    def carried(
        self, state: dict[str, Any], ctx: Context, rehearse: Rehearse, shared: bool, declared: Container[torch.Tensor]
    ) -> Iterator[None]:
        """Restores the optimizers from the silo's ``state`` before one training, and saves them there afterwards.

        Args:
            rehearse: Runs ``train`` without lasting effects.
            shared: Whether numbered clients take turns with the module.
            declared: The tensors outside the module that ``keep`` declares as each silo's own.
        """
        if self._lost_steps and ctx.state_dir is None:
            raise Unsupported(NO_FOLDER)
        named = self._optimizers_by_name(ctx)
        later = self._later if ctx.world_size == 1 and call_of(ctx).dp_sgd is None else None
        self._restore(state, ctx, always=call_of(ctx).dp_sgd is not None)  # DP-SGD has tried `train` without noise
        if later is not None:
            rehearsed = later.make_again(state, rehearse, shared)
            if rehearsed:
                self._restore(state, ctx, always=True)
            later.restore(state, ctx, rehearsed)
        waiting = {kept.optimizer for kept in named.values()}
        earlier = {kept.optimizer for kept in self._kept}
        seen: set[ref[Optimizer]] = set()

        def before_step(optimizer: Optimizer, *_: object) -> None:
            if ref(optimizer) in seen:
                return
            seen.add(ref(optimizer))
            self._later.note_schedule(optimizer)
            if optimizer in waiting:
                for stepping in _pop_with_linked(optimizer, waiting):
                    saving.follow_parameters(stepping)
            elif optimizer in earlier:
                pass
            elif later is not None:
                later.before_step(optimizer, declared, ctx)
            elif self._first_round.setdefault(optimizer, ctx.round) != ctx.round and optimizer.state:
                self._first_round[optimizer] = ctx.round
                # Several ranks store no optimizer, wherever it is created.
                call_of(ctx).report.add(IN_PROCESS if ctx.world_size > 1 else saving.NOT_STORED)

        outside = {name: kept.outside.state_dict() for name, kept in named.items()}
        with register_optimizer_step_pre_hook(before_step):
            yield
        for kept in named.values():
            if kept.schedulers:  # they change the groups even without a step
                _pop_with_linked(kept.optimizer, waiting)
        for name, kept in named.items():
            if kept.outside.differ_from(outside[name], ignored=declared):
                call_of(ctx).report.add(NOT_FEDERATED)
            if kept.optimizer not in waiting:
                self._store(kept, name, state, ctx)
        if later is not None:
            later.store(state, ctx, shared)

    def accumulating(self, state: dict[str, Any], ctx: Context) -> contextlib.AbstractContextManager[None]:
        """Carries accumulated gradients from one call of `train` to the next. Not for DP-SGD: they lack noise."""
        if ctx.world_size > 1:
            return contextlib.nullcontext()
        earlier = [kept.optimizer for kept in self._kept]
        return accumulated_gradients(earlier, self._later.optimizers(), self._module, state, ctx)

    @contextlib.contextmanager
    def evaluating(self, ctx: Context, counts: bool) -> Iterator[None]:
        """Gives the schedulers this silo's state for one call of ``evaluate``, and then undoes the call's steps.

        Args:
            counts: Whether the next training should begin with these scheduler steps.
        """
        before = {}
        for name, kept in self._optimizers_by_name(ctx).items():
            saved = ctx.state.get(PREFIX + name)
            summary = ctx.state.get(PREFIX + name + SUMMARY)
            base, committed = kept.prepare_evaluation(saved, summary)
            entry = evaluation_steps.latest(name, ctx)
            if entry and entry.base == base:
                kept.apply(entry.settings)
            before[name] = kept, base, committed, kept.schedule()
        try:
            yield
            for name, (kept, base, _, positions) in before.items():
                if counts and positions != kept.schedule():
                    if ctx.state_dir is None:
                        self._lost_steps = True
                    else:
                        evaluation_steps.record(
                            name, ctx, evaluation_steps.EvaluationRecord(ctx.round, base, kept.settings())
                        )
        finally:
            for kept, _, committed, _ in before.values():
                kept.apply(committed)

    def _restore(self, state: Mapping[str, Any], ctx: Context, always: bool) -> None:
        for name, kept in self._optimizers_by_name(ctx).items():
            if not always and kept.was_scheduled_outside():
                call_of(ctx).report.add(STEPPED_OUTSIDE)
            base = kept.restore(state.get(name), always)
            kept.release()
            entry = evaluation_steps.latest(name, ctx)
            if entry is not None and entry.base == base:
                kept.apply(entry.settings)
            elif entry is not None and entry.round == ctx.round - 1:  # as in the training of a personal model
                call_of(ctx).report.add(STEPPED_OUTSIDE._replace(code=None))

    def _store(self, kept: KeptOptimizer, name: str, state: dict[str, Any], ctx: Context) -> None:
        state.pop(name, None)
        state.pop(name + SUMMARY, None)
        scheduled = any("initial_lr" in group for group in kept.optimizer.param_groups)
        if call_of(ctx).dp_sgd is not None and scheduled and not kept.schedulers:  # `train` has made a scheduler
            call_of(ctx).report.add(IN_PROCESS)
        try:
            saved = kept.save()
            if saved is not None:
                state[name] = saved
                if not (kept.schedulers or kept.outside.parameters):
                    state[name + SUMMARY] = kept.summary()
        except UNSTORABLE:
            kept.is_stored = False
            call_of(ctx).report.add(saving.NOT_STORED)


def _pop_with_linked(optimizer: Optimizer, waiting: set[Optimizer]) -> set[Optimizer]:
    """Removes and returns an optimizer, those that it wraps, and its wrappers, whose steps may run no hook."""
    waiting.discard(optimizer)
    linked = {optimizer}
    for other in list(waiting):
        if optimizer in saving.wrapped_by(other) or other in saving.wrapped_by(optimizer):
            linked |= _pop_with_linked(other, waiting)
    return linked


def is_referred_to(module: torch.nn.Module) -> bool:
    """Whether an optimizer outside the module holds its parameters, and so would not train a copy of it."""
    attributes = {id(value) for part in module.modules() for value in vars(part).values()}
    return any(id(optimizer) not in attributes for optimizer in saving.find(module)[0])


def stored_schedulers(optimizer: Optimizer) -> set[int]:
    """Returns the ids of the schedulers whose state is stored with this optimizer's."""
    return _records[optimizer].schedulers if optimizer in _records else set()
