"""What belongs to a kept optimizer, but is neither in its state nor in the module.

These are parameters that it trains outside the module, such as a loss's temperature; the counters of a hand-written
wrapper, such as one for a warm-up; and gradients that were accumulated for a step that has not been made yet.
"""

import contextlib
import gc
import weakref
from collections.abc import Container, Iterator
from numbers import Real
from typing import Any

import numpy as np
import torch
from torch.optim import Optimizer
from torch.optim.lr_scheduler import LRScheduler
from torch.optim.optimizer import register_optimizer_step_post_hook

from umbel.common.contracts import failure_codes
from umbel.frameworks.inferred import pickling
from umbel.frameworks.inferred.torch import optimizer_state as saving
from umbel.sdk.context import Context, call_of
from umbel.sdk.reported_metrics import Remark

# For each optimizer's last step: one parameter that stands for all, its gradient, and that gradient's version.
Applied = weakref.WeakKeyDictionary[Optimizer, tuple[torch.Tensor, weakref.ref[torch.Tensor], int]]

IN_MODULE = -1  # instead of an optimizer's number: the place is among the module's parameters
GRADIENTS = "gradients"  # in the silo's state
NOT_FEDERATED = Remark(
    "parameter outside",
    "write self.scale = torch.nn.Parameter(…) in the module, or federate(…, keep=[scale]) for one in each silo",
    failure_codes.PARAMETER_OUTSIDE_MODEL,
)


class OutsideParameters:
    """The parameters of an optimizer that the module does not have. They are stored like a scheduler."""

    def __init__(self, optimizer: Optimizer, module: torch.nn.Module) -> None:
        own = set(module.parameters())
        self.parameters = [
            parameter for parameter in saving.held(optimizer) if parameter not in own and parameter.requires_grad
        ]

    def state_dict(self) -> list[torch.Tensor]:
        return [parameter.detach().to("cpu", copy=True) for parameter in self.parameters]

    def load_state_dict(self, saved: list[torch.Tensor]) -> None:
        for parameter, values in zip(self.parameters, saved, strict=True):
            parameter.data.copy_(values)

    def differ_from(self, saved: list[torch.Tensor], ignored: Container[torch.Tensor]) -> bool:
        compared = zip(self.parameters, self.state_dict(), saved, strict=True)
        return any(parameter not in ignored and not torch.equal(now, before) for parameter, now, before in compared)


class Wrappers:
    """The script's objects that have a method `step` and hold an optimizer in an attribute. Their attributes that are
    numbers are stored like a scheduler's. So are those of an optimizer that torch does not ship."""

    def __init__(self, optimizer: Optimizer) -> None:
        objects = gc.get_objects()
        kinds = {kind for kind in set(map(type, objects)) if _may_wrap(kind)}
        found = [
            candidate
            for candidate in objects
            if type(candidate) in kinds and any(held is optimizer for held in vars(candidate).values())
        ]
        found.sort(
            key=lambda wrapper: (type(wrapper).__name__, repr(_numbers(wrapper)))
        )  # the same order in every process
        if type(optimizer) not in vars(torch.optim).values():
            found.append(optimizer)
        self._references = [weakref.ref(wrapper) for wrapper in found]

    def state_dict(self) -> list[dict[str, Any]]:
        return [_numbers(reference()) for reference in self._references]

    def load_state_dict(self, saved: list[dict[str, Any]]) -> None:
        for reference, numbers in zip(self._references, saved, strict=False):
            wrapper = reference()
            if wrapper is not None:
                for name in _numbers(wrapper).keys() - numbers.keys():
                    if hasattr(type(wrapper), name):  # it still had the class's value
                        del vars(wrapper)[name]
                vars(wrapper).update(numbers)


def _may_wrap(kind: type) -> bool:
    if not (kind.__dictoffset__ and kind.__weakrefoffset__ and any("step" in vars(base) for base in kind.__mro__)):
        return False
    return {Optimizer, LRScheduler, torch.nn.Module, type}.isdisjoint(kind.__mro__)


def _numbers(wrapper: object) -> dict[str, Any]:
    """Returns a wrapper's numeric attributes.

    An optimizer's flags are left out, because they say what this process has set up.
    """
    return {
        name: value
        for name, value in getattr(wrapper, "__dict__", {}).items()
        if isinstance(value, Real) and not (isinstance(wrapper, Optimizer) and isinstance(value, bool))
    }


@contextlib.contextmanager
def accumulated_gradients(
    optimizers: list[Optimizer],
    later: weakref.WeakSet[Optimizer],
    module: torch.nn.Module,
    state: dict[str, Any],
    ctx: Context,
) -> Iterator[None]:
    """Carries unapplied gradients from one call of ``train`` to the next, as a plain script would.

    These are the gradients computed after an optimizer's last step. They are dropped if the deadline cut the call
    short.

    Args:
        optimizers: The optimizers created before the first training.
        later: The optimizers that ``train`` is known to keep.
    """
    if GRADIENTS in state:
        owners = dict(enumerate(map(saving.held, optimizers))) | {IN_MODULE: list(module.parameters())}
        for (number, place), gradient in pickling.from_bytes(state.pop(GRADIENTS).data).items():
            parameter = owners[number][place]
            parameter.grad = gradient.to(parameter.device, parameter.dtype)
    applied: Applied = weakref.WeakKeyDictionary()

    def after_step(optimizer: Optimizer, *_: object) -> None:
        for group in optimizer.param_groups:
            for parameter in reversed(group["params"]):
                gradient = parameter.grad
                if gradient is not None:
                    applied[optimizer] = parameter, weakref.ref(gradient), gradient._version
                    return

    with register_optimizer_step_post_hook(after_step):
        yield
    if call_of(ctx).counter.cut or call_of(ctx).counter.delegated:  # a framework's trainer ends each epoch with a step
        return
    left: dict[tuple[int, int], torch.Tensor] = {}
    for number, optimizer in enumerate(optimizers):
        left |= {(number, place): unapplied for place, unapplied in _gradients(optimizer, applied)}
    if any(any(_gradients(new, applied)) for new in {*applied} - {*optimizers, *later}):
        gc.collect()  # a reference cycle is no sign that the script keeps the optimizer
    for optimizer in {*applied, *later} - {*optimizers}:
        held = saving.held(optimizer)
        found = {held[place]: unapplied for place, unapplied in _gradients(optimizer, applied)}
        left |= {(IN_MODULE, place): found[own] for place, own in enumerate(module.parameters()) if own in found}
    if left:
        state[GRADIENTS] = np.frombuffer(pickling.to_bytes(left), np.uint8)


def _gradients(optimizer: Optimizer, applied: Applied) -> Iterator[tuple[int, torch.Tensor]]:
    """Yields those that are neither applied nor zero, with their parameter's place."""
    if optimizer in applied:
        parameter, last, version = applied[optimizer]
        used = last()
        if used is not None and parameter.grad is used and used._version == version:
            return
    for place, parameter in enumerate(saving.held(optimizer)):
        if parameter.grad is not None:
            gradient = parameter.grad.detach().cpu()
            if gradient.is_sparse or gradient.any():
                yield place, gradient
