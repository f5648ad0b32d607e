"""Carries the optimizers and schedulers that `train` makes in one call and keeps for the next ones.

Most scripts make a new optimizer in each call, and nothing has to be stored for them. So Umbel looks at what is still
alive when a training has ended, and stores that in the silo's committed state. It stops doing so once it has seen that
the next training replaces the object. A new process does not have these objects yet. There, `train` is first run up to
its first optimizer step, which makes them, and then they get the stored state. That run has the number of the round in
which they were stored, so a script that makes new ones in some rounds still does so.
"""

import contextlib
import gc
import hashlib
import weakref
from collections.abc import Callable, Container, Iterator
from dataclasses import dataclass
from typing import Any

import numpy as np
import torch
from torch.optim import Optimizer
from torch.optim.lr_scheduler import LRScheduler
from torch.optim.optimizer import register_optimizer_step_pre_hook
from torch.utils.weak import WeakIdKeyDictionary

from umbel.frameworks.inferred import pickling
from umbel.frameworks.inferred.torch import optimizer_state as saving
from umbel.frameworks.inferred.torch.optimizer_extras import NOT_FEDERATED, OutsideParameters, Wrappers
from umbel.sdk.api import Unsuitable, Unsupported
from umbel.sdk.context import Context, call_of
from umbel.sdk.reported_metrics import Remark

PREFIX = "made-in-train/"  # of the names in the silo's state
REUSED = "made-in-train"  # is in the state once a later training has used these objects again
ROUND = f"{REUSED}-round"  # the round in which they were stored
COUNTERS = f"{REUSED}-counters/"  # before an optimizer's name: the numbers of its wrappers
FALSE_ALARMS = 2  # after so many objects that were not kept after all, only their use in a later training counts
WHERE = "create it at the top of the file or in the module's __init__"
SHARED = (
    "`train` creates {} once and keeps it outside the module, so all simulated silos would use the first silo's "
    f"copy; {WHERE}"
)
ONE_FOR_EACH = (
    "`train` keeps an optimizer for each client, and Umbel cannot tell them apart because numbered clients share one "
    f"module; use a single optimizer, whose state Umbel then keeps for each client, and {WHERE}"
)
NOT_MADE_AGAIN = f"after a restart, `train` has not recreated its {{}}, so it cannot be restored; {WHERE}"
LATE = Remark(
    "late scheduler",
    "`train` creates a scheduler after its first step and keeps it. After a restart, Umbel runs `train` once more to "
    f"recreate it, and the silo declines if that fails; {WHERE}",
)

Rehearse = Callable[[int, contextlib.AbstractContextManager[Any]], None]

# For each optimizer: an object that stands for the module which it trains, and the last silo that has stepped it.
_owners: weakref.WeakKeyDictionary[Optimizer, tuple[object, str]] = weakref.WeakKeyDictionary()


@dataclass
class Survivor:
    """An optimizer or a scheduler that has outlived a call of ``train``.

    Attributes:
        reference: A weak reference, so that Umbel sees when the script drops the object.
        holds: The digest of its current state, if known.
        position: A scheduler's ``last_epoch`` when Umbel last checked.
        reused: Whether it has lasted through a later training.
    """

    reference: weakref.ref[Any]
    holds: bytes | None = None
    position: int = 0
    reused: bool = False
    wrappers: Wrappers | None = None


class _FirstStep(BaseException):
    """The signal that ends a rehearsal. It is not an Exception, so that the script's handlers let it pass."""


@contextlib.contextmanager
def until_first_step() -> Iterator[None]:
    """Leaves the block just before any optimizer makes a step.

    A GradScaler is in the middle of its own step then. It has to forget that, or it would take the next gradients for
    unscaled ones.
    """

    def leave(optimizer: Optimizer, *_: object) -> None:
        for name in ("grad_scale", "found_inf"):  # a GradScaler sets them on a fused optimizer for one step
            vars(optimizer).pop(name, None)
        raise _FirstStep

    with contextlib.suppress(_FirstStep), register_optimizer_step_pre_hook(leave):
        yield
    for scaler in saving.gradient_scalers():
        getattr(scaler, "_per_optimizer_states", {}).clear()


def _is_marked(optimizer: Optimizer) -> bool:
    """Whether a scheduler has marked the optimizer's groups. ReduceLROnPlateau does not."""
    return any("initial_lr" in group for group in optimizer.param_groups)


@contextlib.contextmanager
def _all_steps() -> Iterator[None]:
    """Lets a rehearsal run to its end, for an object that `train` makes after its first step."""
    with register_optimizer_step_pre_hook(lambda optimizer, *_: saving.follow_parameters(optimizer)):
        yield


class OptimizersMadeInTrain:
    """The optimizers and schedulers that `train` has made for one module and still holds, called survivors.

    ``earlier`` lists those that existed before the first training. `KeptOptimizers` carries them.
    """

    def __init__(self, module: torch.nn.Module, earlier: list[Any]) -> None:
        self._module = module
        self._earlier = earlier
        self._identity = object()
        self._survivors: dict[str, Survivor] = {}
        self._first_groups: weakref.WeakKeyDictionary[Optimizer, saving.Groups] = weakref.WeakKeyDictionary()
        self._stepped: weakref.WeakSet[Optimizer] = weakref.WeakSet()  # in this training
        self._stepped_again: weakref.WeakSet[Optimizer] = weakref.WeakSet()  # and also in an earlier one
        # The only client that has stepped each optimizer, or None if several have.
        self._only_user: weakref.WeakKeyDictionary[Optimizer, str | None] = weakref.WeakKeyDictionary()
        self._unscheduled: weakref.WeakSet[Optimizer] = weakref.WeakSet()  # at their first step in this training
        self._outer: weakref.WeakSet[Optimizer] = weakref.WeakSet()  # wrappers with their own state or scheduler
        self._outside_since = WeakIdKeyDictionary()  # the first round of each trained parameter outside the module
        self._has_state = False  # some optimizer has had a state, such as momentum
        self._stale: list[Survivor] = []  # schedulers that are further than this silo's state says
        self._false_alarms = 0
        self._trained = False
        self._scheduled = 0

    def make_again(self, state: dict[str, Any], rehearse: Rehearse, shared: bool) -> bool:
        """Lets ``train`` recreate the objects that this process lacks. Returns whether ``train`` was called.

        Args:
            rehearse: Receives the round in which the objects were stored, or 0, and a context in which to call
                ``train``.
            shared: Whether numbered clients take turns with the module, whose attributes are reset for each client.
        """
        alive = self._alive()
        wanted = {name for name in state if name.startswith(PREFIX)} | self._survivors.keys()
        if wanted <= alive.keys() or (self._trained and not shared):
            return False
        if self._false_alarms >= FALSE_ALARMS and not any(survivor.reused for survivor in self._survivors.values()):
            return False
        if self._earlier and not state:
            # A new client has nothing to restore. If `train` made a scheduler twice, the rate would change twice.
            self._survivors = {name: self._survivors[name] for name in alive}
            self._trained = False
            return False
        del alive
        for extent in (until_first_step,) if shared else (until_first_step, _all_steps):
            rehearse(int(state.get(ROUND, 0)), extent())
            self._survivors = {}
            self._note(self._search(schedulers=True), only=wanted)
            if wanted <= self._survivors.keys():
                break
        for survivor in self._survivors.values():
            survivor.reused |= REUSED in state
        return True

    def restore(self, state: dict[str, Any], ctx: Context, rehearsed: bool) -> None:
        """Gives each survivor its part of the silo's state. Raises Unsupported if one that is needed is missing."""
        alive = self._alive()
        for name in [name for name in state if rehearsed and name.startswith(PREFIX) and name not in alive]:
            if REUSED in state:
                raise Unsupported(NOT_MADE_AGAIN.format(name.split("/")[1]))
            call_of(ctx).report.add(saving.IN_PROCESS)
        self._stale = []
        for name, kept in alive.items():
            survivor = self._survivors[name]
            saved = state.get(name)
            if saved is not None and survivor.holds != hashlib.sha256(saved.data).digest():
                saving.load(kept, saved.data, self._module)
            elif isinstance(kept, LRScheduler) and saved is None:
                self._stale += [] if rehearsed else [survivor]
            elif isinstance(kept, LRScheduler) and saving.position(kept) != survivor.position:
                call_of(ctx).report.add(saving.STEPPED_OUTSIDE)
            elif saved is None and kept in self._first_groups and not rehearsed:
                kept.state.clear()
                saving.set_groups(kept, self._first_groups[kept])
            if survivor.wrappers and COUNTERS + name in state:
                survivor.wrappers.load_state_dict(pickling.from_bytes(state[COUNTERS + name].data))
            elif survivor.wrappers and any(survivor.wrappers.state_dict()):  # their first values were never seen
                call_of(ctx).report.add(saving.IN_PROCESS)
            survivor.holds = None
            survivor.position = saving.position(kept)
        self._stepped.clear()
        self._unscheduled.clear()
        self._stepped_again.clear()
        self._scheduled = self._scheduled_groups()

    def note_schedule(self, optimizer: Optimizer) -> None:
        """Is called before the first step of any optimizer in a training."""
        if not _is_marked(optimizer):
            self._unscheduled.add(optimizer)

    def before_step(self, optimizer: Optimizer, declared: Container[torch.Tensor], ctx: Context) -> None:
        """Notes the first step of an optimizer that is not an earlier one. Raises Unsupported for another silo's."""
        self._stepped.add(optimizer)
        if set(self._module.parameters()).isdisjoint(saving.held(optimizer)):
            self._refuse_foreign(optimizer, ctx.silo)
            return
        _owners[optimizer] = self._identity, ctx.silo
        for parameter in OutsideParameters(optimizer, self._module).parameters:
            # One that `train` creates anew in each call is no part of the model.
            if parameter not in declared and self._outside_since.setdefault(parameter, ctx.round) != ctx.round:
                call_of(ctx).report.add(NOT_FEDERATED)
        if optimizer in self._first_groups:
            self._stepped_again.add(optimizer)
            self._note_reuse(optimizer, ctx.silo)
        else:
            self._only_user[optimizer] = ctx.silo
            self._first_groups[optimizer] = saving.groups_of(optimizer)
        if any(survivor.reference() is optimizer for survivor in self._survivors.values()):
            saving.follow_parameters(optimizer)

    def _refuse_foreign(self, optimizer: Optimizer, client: str) -> None:
        """Checks that the optimizer was not made for another copy of the module.

        The client that a simulation tries out before round 1 may have made such an optimizer itself. If that optimizer
        also has no state, the other clients can go on.

        Raises:
            Unsupported: The optimizer belongs to another copy. The error is Unsuitable unless the other clients can go
                on.
        """
        module, user = _owners.get(optimizer, (self._identity, client))
        if module is not self._identity:
            refusal = Unsupported if user == client and not optimizer.state else Unsuitable
            raise refusal(SHARED.format("an optimizer"))

    def _note_reuse(self, optimizer: Optimizer, client: str) -> None:
        """Records that a client reuses the optimizer, and refuses stateful optimizers kept per numbered client.

        Such optimizers all hold the same parameters, so Umbel could not tell which of them a stored state belongs to.

        Raises:
            Unsuitable: The script has one optimizer for each numbered client, and the optimizers have state.
        """
        if self._only_user.get(optimizer) != client:
            self._only_user[optimizer] = None
        elif self._has_state and any(user not in (None, client) for user in self._only_user.values()):
            raise Unsuitable(ONE_FOR_EACH)

    def store(self, state: dict[str, Any], ctx: Context, shared: bool) -> None:
        """Puts the state of all that has outlived this training into the silo's ``state``."""
        if any((kept := stale.reference()) and saving.position(kept) != stale.position for stale in self._stale):
            if shared:
                raise Unsuitable(SHARED.format("a scheduler"))
            call_of(ctx).report.add(saving.IN_PROCESS)
        self._has_state |= any(optimizer.state for optimizer in self._stepped)
        self._forget_replaced()
        self._discover(by_trainer=call_of(ctx).counter.delegated)
        for name in [name for name in state if name.startswith(REUSED)]:
            del state[name]
        for name, kept in self._alive().items():
            survivor = self._survivors[name]
            try:
                data = saving.serialized(kept, self._module)
            except saving.UNSTORABLE:
                call_of(ctx).report.add(saving.NOT_STORED if survivor.reused else saving.IN_PROCESS)
                del self._survivors[name]
                continue
            state[name] = np.frombuffer(data, np.uint8)
            state[ROUND] = np.array(ctx.round, np.int64)
            survivor.holds = hashlib.sha256(data).digest()
            survivor.position = saving.position(kept)
            if survivor.wrappers:
                counters = survivor.wrappers.state_dict()
                if any(counters):
                    state[COUNTERS + name] = np.frombuffer(pickling.to_bytes(counters), np.uint8)
            if isinstance(kept, LRScheduler) and kept.optimizer in self._unscheduled and _is_marked(kept.optimizer):
                call_of(ctx).report.add(LATE)
            if survivor.reused:
                state[REUSED] = np.ones((), np.uint8)
        if self._has_unstored_wrapper():
            call_of(ctx).report.add(saving.IN_PROCESS)
        self._trained = True

    def _has_unstored_wrapper(self) -> bool:
        """Whether a lasting optimizer has a wrapper that is no survivor, because its steps run no hook."""
        lasting = [*self._earlier, *(survivor.reference() for survivor in self._survivors.values() if survivor.reused)]
        unstored = {*self._outer} - {*self._optimizers()}
        return any(inner in lasting for outer in unstored for inner in saving.wrapped_by(outer))

    def optimizers(self) -> weakref.WeakSet[Optimizer]:
        """Returns the optimizers among the survivors."""
        return weakref.WeakSet(kept for kept in self._alive().values() if isinstance(kept, Optimizer))

    def _alive(self) -> dict[str, Any]:
        return {name: kept for name, survivor in self._survivors.items() if (kept := survivor.reference()) is not None}

    def _optimizers(self) -> list[Optimizer]:
        return [kept for kept in (*self._earlier, *self._alive().values()) if isinstance(kept, Optimizer)]

    def _scheduled_groups(self) -> int:
        """Counts the parameter groups that have a scheduler, which sets their ``initial_lr`` when it is created."""
        return sum("initial_lr" in group for optimizer in self._optimizers() for group in optimizer.param_groups)

    def _forget_replaced(self) -> None:
        for name, survivor in list(self._survivors.items()):  # the optimizers come before their schedulers
            kept = survivor.reference()
            if isinstance(kept, Optimizer):
                lasts = survivor.reused or kept in self._stepped
            else:
                lasts = kept is not None and kept.optimizer in self._optimizers()
            if not lasts:
                del self._survivors[name]
                self._false_alarms += 0 if survivor.reused else FALSE_ALARMS
            survivor.reused = lasts

    def _discover(self, by_trainer: bool) -> None:
        """Looks for new survivors if there is a sign of one, because the search goes through all live objects.

        A framework's trainer always outlives the call, with its optimizer, so that is a sign only if the script holds
        the optimizer too. A trainer puts its schedulers in place itself.
        """
        known = set(map(id, self._optimizers()))
        reused = any(id(optimizer) not in known for optimizer in self._stepped_again)
        left = self._false_alarms < FALSE_ALARMS and any(
            optimizer in self._first_groups
            and id(optimizer) not in known
            and (not by_trainer or self._is_held_by_script(optimizer))
            for optimizer in self._stepped
        )
        new_scheduler = self._scheduled_groups() > self._scheduled or bool(self._earlier and not self._trained)
        if not (reused or left or (new_scheduler and not by_trainer)):
            return
        if left:
            gc.collect()  # a reference cycle is no sign that the script keeps the optimizer
        stepped = {*self._stepped_again, *(self._stepped if left else ())}
        before = len(self._survivors)
        self._note([kept for kept in self._search(not by_trainer) if kept in stepped or isinstance(kept, LRScheduler)])
        self._false_alarms += left and len(self._survivors) == before

    def _is_held_by_script(self, optimizer: Optimizer) -> bool:
        """Whether an optimizer that has state is an attribute of the module or a global variable. That is looked up
        only in the first training of a process; later, its second use shows that it is kept."""
        if self._trained or not optimizer.state:
            return False
        attributes = {id(vars(part)) for part in self._module.modules()}
        holders = (holder for holder in gc.get_referrers(optimizer) if isinstance(holder, dict))
        return any(id(holder) in attributes or "__builtins__" in holder for holder in holders)

    def _search(self, schedulers: bool) -> list[Any]:
        optimizers, found = saving.find(self._module)
        scheduled = {id(getattr(scheduler, "optimizer", None)) for scheduler in found}
        self._outer |= {
            outer
            for outer in optimizers
            for inner in saving.wrapped_by(outer)
            if id(outer) in scheduled or getattr(outer, "state", None) is not getattr(inner, "state", None)
        }
        parts = {
            id(part) for scheduler in found for part in getattr(scheduler, "_schedulers", ())
        }  # their parent stores them
        found = [scheduler for scheduler in found if schedulers and id(scheduler) not in parts]
        return [
            *sorted(optimizers, key=lambda optimizer: saving.sort_key(optimizer, self._module)),
            *saving.in_order(found),
        ]

    def _note(self, found: list[Any], only: set[str] | None = None) -> None:
        """Names new survivors by their type and by the first parameter that they train, as each process would."""
        known = {id(kept) for kept in (*self._earlier, *self._alive().values())}
        for kept in (kept for kept in found if id(kept) not in known):
            optimizer = kept if isinstance(kept, Optimizer) else getattr(kept, "optimizer", None)
            if optimizer is kept or optimizer in self._optimizers():
                name = f"{PREFIX}{type(kept).__name__}/{saving.sort_key(optimizer, self._module)[0][0]}"
                while name in self._survivors:
                    name += "+"
                if only is None or name in only:
                    wrappers = Wrappers(kept) if optimizer is kept else None
                    self._survivors[name] = Survivor(
                        weakref.ref(kept), reused=kept in self._stepped_again, wrappers=wrappers
                    )
