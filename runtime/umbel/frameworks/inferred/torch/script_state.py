"""Manages the state that a PyTorch script keeps besides its weights and optimizers.

It carries the module's attributes, GradScalers and what ``keep`` declares. The variables around `train` belong to the
process, and may count for all silos of a simulation on purpose. So they are only compared, and named in a notice.
"""

import contextlib
import json
import sys
from argparse import Namespace
from collections.abc import Iterator, Sequence
from types import SimpleNamespace
from typing import Any, Self
from weakref import WeakKeyDictionary

import numpy as np
import torch
from torch.utils._pytree import tree_leaves

from umbel.frameworks.inferred import pickling
from umbel.frameworks.inferred.attributes import NUMBERS, Attributes, ObjectMark, changes, mark
from umbel.frameworks.inferred.carried_values import CarriedValues
from umbel.frameworks.inferred.script_variables import ScriptScope, attributes_of
from umbel.frameworks.inferred.torch import declared_values
from umbel.frameworks.inferred.torch import optimizer_state as saving
from umbel.frameworks.inferred.torch.declared_values import DeclaredValues
from umbel.frameworks.inferred.unsaved_values import SHARED, noticing, numbers_of
from umbel.sdk.adapter_state import PREFIX
from umbel.sdk.api import Unsupported
from umbel.sdk.context import Context, call_of
from umbel.sdk.reported_metrics import Remark

SCALER = "scaler/"  # before a GradScaler's name in the silo's state
BATCHES = "accelerator/"  # before the name of an Accelerator
OF_FRAMEWORKS = (  # attributes that torch, accelerate and Lightning set themselves
    *("training", "_flat_weights", "_flat_weight_refs", "_is_accelerate_prepared", "_trainer", "_device", "_dtype"),
    *("_current_fx_name", "_metric_attributes", "_param_requires_grad_state", "_hparams", "_hparams_initial"),
    *("_has_rebuilt_buckets", "require_forward_param_sync", "require_backward_grad_sync", "_lazy_init_ran"),  # DDP
)
BY_ROUND = "compute it from ctx.round"

_first_states: WeakKeyDictionary[Any, dict[str, Any]] = WeakKeyDictionary()  # of GradScalers, which silos may share

COMPARED = 2  # parameters at each end of a module; one end may be frozen


class ScriptVariables:
    """The variables around `train`, and the argument ``keep``. All copies of a client share them. Raises TypeError."""

    def __init__(self, scope: ScriptScope, keep: Sequence[Any] = ()) -> None:
        declared_values.check(keep)
        self.scope = scope
        self.names = [kept for kept in keep if isinstance(kept, str)]
        self.objects = [kept for kept in keep if not isinstance(kept, str)]
        self._declared: DeclaredValues | None = None

    def __deepcopy__(self, memo: dict[int, Any]) -> Self:
        return self

    def declaration(self) -> str:
        """Returns the line for ``--dry-run``."""
        known = {id(value): name for name, value in self.values().items()}
        labels = [*(known.get(id(kept), type(kept).__name__) for kept in self.objects), *self.names]
        if labels:
            return f"saved with each round, as declared by keep: {', '.join(labels)}"
        return "optimizers and the module's numbers are saved with each round; declare more with federate(…, keep=[…])"

    def check(self, ctx: Context) -> None:
        """Checks that this silo can carry what ``keep`` declares.

        Raises:
            Unsupported: ``keep`` is used under DP-SGD, or with several ranks.
        """
        if (self.names or self.objects) and not _can_carry(ctx):
            raise Unsupported(f"keep is not supported under DP-SGD or with several ranks; remove it, and {BY_ROUND}")

    def declared(self, module: torch.nn.Module) -> DeclaredValues:
        """Returns the carrier for the objects that the script declares in ``keep``.

        The module's own optimizers and their schedulers are left to ``KeptOptimizers``.
        """
        if self._declared is None:
            self._declared = DeclaredValues("kept", [kept for kept in self.objects if not _trains(kept, module)])
        return self._declared

    def declared_tensors(self) -> set[torch.Tensor]:
        """Returns the tensors that ``keep`` lists, with the parameters of its modules."""
        held = (kept.parameters() if isinstance(kept, torch.nn.Module) else tree_leaves(kept) for kept in self.objects)
        return {value for values in held for value in values if isinstance(value, torch.Tensor)}

    def values(self) -> dict[str, Any]:
        """Returns the variables by name, with the items of small dicts and the attributes of the script's objects."""
        declared = set(map(id, self.objects))

        def opens(value: Any) -> bool:
            kind = type(value)
            is_table = issubclass(kind, dict) or kind in (Namespace, SimpleNamespace)
            return id(value) not in declared and (is_table or (self.scope.defines(kind) and _is_unwatched(value)))

        return {name: variable.value for name, variable in self.scope.variables(opens).items()}


class ScriptState:
    """All state of one module that carries over between rounds, except for its optimizers.

    Args:
        numbered: Whether the module belongs to numbered clients. There may be millions, so they store only declared
            values.
        has_keep: Whether the adapter takes a ``keep`` argument.
    """

    def __init__(self, module: torch.nn.Module, variables: ScriptVariables, numbered: bool, has_keep: bool) -> None:
        self._variables = variables
        self.numbered = numbered
        self._has_keep = has_keep
        self._module = module
        within = tuple(f"{name}." for name in variables.names)
        self._owners = {
            path: part
            for path, part in module.named_modules()
            if not (f"{path}.".startswith(within) or _is_metric(type(part)))
        }
        ignored = {*OF_FRAMEWORKS, *(name if "." in name else f".{name}" for name in variables.names)}
        self._attributes = Attributes("attributes", self._owners, self._remedy, ignored)
        self._parts: list[CarriedValues] = [] if numbered else [self._attributes]
        if variables.names:
            self._parts.append(DeclaredValues("kept-attributes", variables.names, module))
        self._shared = [variables.declared(module)] if variables.objects else []

    @contextlib.contextmanager
    def training(self, state: dict[str, Any], ctx: Context, guest: object) -> Iterator[None]:
        """Restores the script's state before one round's training, and saves it afterwards.

        Args:
            guest: Identifies a silo that shares the module with others.
        """
        self._has_keep &= _can_carry(ctx)
        with contextlib.ExitStack() as stack:
            for part, user in self._users(guest):
                stack.enter_context(part.training(state, ctx, user))
            if _can_carry(ctx) and not self.numbered:
                stack.enter_context(self._carried_scalers(state, ctx))
                stack.enter_context(self._carried_accelerators(state, ctx))
            if self._has_keep and not self.numbered:
                variables = self._variables
                stack.enter_context(other_modules_watched(self._module, variables.values(), variables.objects, ctx))
            stack.callback(self._compare, self._marks(), ctx)
            yield

    @contextlib.contextmanager
    def evaluating(self, ctx: Context, guest: object) -> Iterator[None]:
        state = {name.removeprefix(PREFIX): kept for name, kept in ctx.state.items() if str(name).startswith(PREFIX)}
        with contextlib.ExitStack() as stack:
            for part, user in self._users(guest):
                stack.enter_context(part.evaluating(state, ctx, user))
            yield

    @contextlib.contextmanager
    def rehearsing(self) -> Iterator[None]:
        with contextlib.ExitStack() as stack:
            for part in (*self._parts, *self._shared):
                stack.enter_context(part.rehearsing())
            for scaler in self._scalers().values():
                stack.callback(scaler.load_state_dict, scaler.state_dict())
            for accelerator in self._accelerators().values():
                stack.callback(setattr, accelerator, "step", accelerator.step)
            yield

    def _users(self, guest: object) -> list[tuple[CarriedValues, object]]:
        return [*((part, guest) for part in self._parts), *((part, guest or self) for part in self._shared)]

    def _remedy(self, names: list[str]) -> str:
        return f"write federate(…, keep={json.dumps(names[:4])})" if self._has_keep else BY_ROUND

    def _marks(self) -> dict[str, Any]:
        """Arrays are compared by their values, lists and sets by their lengths, and other objects by identity."""
        declared = set(map(id, self._variables.objects))

        def by_value(value: Any) -> bool:
            if type(value) in (np.ndarray, list, set) or (type(value) is torch.Tensor and not value.requires_grad):
                return not (self.numbered or id(value) in declared)
            return value is None or issubclass(type(value), NUMBERS)

        return {
            name: mark(value) if by_value(value) else ObjectMark(id(value))
            for name, value in self._variables.values().items()
        }

    def _compare(self, before: dict[str, Any], ctx: Context) -> None:
        changed = changes(before, self._marks())
        made = [name for name, (_, new) in changed.items() if isinstance(new, (ObjectMark, *NUMBERS))]
        if made:
            self._attributes.leave_in_process(f"because the training has also set the variable {made[0]}")
        names = [name for name, pair in changed.items() if isinstance(pair[1], NUMBERS) and pair[0] is not ...]
        if names:
            remedy = "store it in a dict, and write federate(…, keep=[that_dict])" if self._has_keep else BY_ROUND
            text = (
                f"the training has changed {', '.join(names[:4])}, which a restart resets and the silos of a "
                f"simulation share; if the training depends on it, {remedy}"
            )
            call_of(ctx).report.add(Remark(f"variable {names[0]}", text))

    def _scalers(self) -> dict[str, Any]:
        variables = self._variables.values()
        optimizers = {name: held for name, held in variables.items() if issubclass(type(held), torch.optim.Optimizer)}
        holders = optimizers | self._owners  # accelerate puts its scaler into the optimizer
        tables = {"": variables} | {f"{path}.": vars(holder) for path, holder in holders.items()}
        return {
            prefix + name: value
            for prefix, table in tables.items()
            for name, value in table.items()
            if issubclass(type(value), torch.amp.GradScaler) and value.is_enabled()
        }

    @contextlib.contextmanager
    def _carried_scalers(self, state: dict[str, Any], ctx: Context) -> Iterator[None]:
        before = self._scalers()
        # A scaler may have several names, of which an earlier release has stored only one.
        for name, scaler in sorted(before.items(), key=lambda item: SCALER + item[0] in state):
            first = _first_states.setdefault(scaler, scaler.state_dict())
            saved = state.get(SCALER + name)
            scaler.load_state_dict(first if saved is None else pickling.from_bytes(saved.data))
        yield
        for name, scaler in self._scalers().items():
            state[SCALER + name] = np.frombuffer(pickling.to_bytes(scaler.state_dict()), np.uint8)
            if name not in before:
                text = f"`train` created the GradScaler {name.lstrip('.')}, so a restart resets it; to preserve it, "
                call_of(ctx).report.add(Remark("scaler", text + "create it at the top of the file"))

    def _accelerators(self) -> dict[str, Any]:
        kind = getattr(sys.modules.get("accelerate"), "Accelerator", None)
        variables = self._variables.values() if kind else {}
        return {name: value for name, value in variables.items() if kind in type(value).__mro__}

    @contextlib.contextmanager
    def _carried_accelerators(self, state: dict[str, Any], ctx: Context) -> Iterator[None]:
        """Carries the count of batches by which `Accelerator.accumulate` times the optimizer's steps."""
        before = self._accelerators()
        for name, accelerator in before.items():
            accelerator.step = int(state.get(BATCHES + name, 0))
        yield
        for name, accelerator in self._accelerators().items():
            state[BATCHES + name] = np.array(accelerator.step, np.int64)
            is_new = name not in before and accelerator not in before.values()
            if is_new and accelerator.step % accelerator.gradient_accumulation_steps:
                text = (
                    f"`train` created the Accelerator {name}, so a restart resets its count of accumulated batches; "
                    "to preserve it, create it at the top of the file"
                )
                call_of(ctx).report.add(Remark("accelerator", text))


def _can_carry(ctx: Context) -> bool:
    return call_of(ctx).dp_sgd is None and ctx.world_size == 1


def _trains(kept: Any, module: torch.nn.Module) -> bool:
    optimizer = kept.optimizer if isinstance(kept, torch.optim.lr_scheduler.LRScheduler) else kept
    return isinstance(optimizer, torch.optim.Optimizer) and not {*module.parameters()}.isdisjoint(
        saving.held(optimizer)
    )


def _is_unwatched(value: object) -> bool:
    """Returns False for modules, schedulers, optimizers and their wrappers, whose numbers are carried elsewhere."""
    held = attributes_of(value).values()
    wraps = hasattr(type(value), "step") and any(isinstance(part, torch.optim.Optimizer) for part in held)
    return not (
        wraps or isinstance(value, torch.nn.Module | torch.optim.Optimizer | torch.optim.lr_scheduler.LRScheduler)
    )


def _is_metric(kind: type) -> bool:
    """Returns whether this is a torchmetrics class, whose counts serve the log and are useless without its tensors."""
    return any(base.__module__.startswith("torchmetrics.") for base in kind.__mro__)


@contextlib.contextmanager
def other_modules_watched(
    model: torch.nn.Module, variables: dict[str, Any], kept: list[Any], ctx: Context
) -> Iterator[None]:
    """Names a second torch module that `train` changes, such as a moving average, unless ``keep`` carries the change.

    Applies to one round's training of ``model``. ``variables`` are those around `train`.
    """
    modules = {
        name: candidate
        for name, candidate in variables.items()
        if issubclass(type(candidate), torch.nn.Module) and candidate is not model
    }
    own = set(model.parameters()) if modules else set()
    others = {
        name: held
        for name, candidate in modules.items()
        if (held := [p for p in candidate.parameters() if p not in own])
    }
    undeclared = [name for name in others if id(modules[name]) not in map(id, kept)]

    def weights() -> dict[str, str]:
        return {name: _sample(others[name]) for name in undeclared}

    def numbers() -> dict[str, str]:
        return {path: value for name in others for path, value in numbers_of(modules[name], name).items()}

    with (
        noticing(weights, SHARED, "write federate(…, keep=[{name}])", ctx),
        noticing(numbers, SHARED, "make it a buffer with register_buffer, and list its module in keep", ctx),
    ):
        yield


def _sample(parameters: list[Any]) -> str:
    """Returns a few of the values. A tensor's version would miss the usual update through ``.data``."""
    ends = (*parameters[:COMPARED], *parameters[-COMPARED:])
    plain = (
        parameter
        for parameter in ends
        if type(parameter) is torch.nn.Parameter and parameter.layout == torch.strided and not parameter.is_meta
    )
    return repr([parameter.detach().flatten()[:64].cpu().tolist() for parameter in plain])
