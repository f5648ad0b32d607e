"""Counts the steps of the user's optimizers, and applies the strategy's additions to the gradients before each step.

Umbel is never given the optimizer, so it uses torch's global hooks, which run around the step of every optimizer.
"""

import inspect
import math
import sys
import weakref
from collections import defaultdict
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from functools import partial
from operator import is_
from typing import Any

import torch
from torch.optim.optimizer import register_optimizer_step_post_hook, register_optimizer_step_pre_hook

from umbel.common.contracts import failure_codes
from umbel.sdk.api import WrongResult
from umbel.sdk.context import Context
from umbel.sdk.solver_check import SolverCheck, SolverSettings


def _require_plain_sgd(optimizer: torch.optim.Optimizer, rate: float) -> None:
    """Checks that the optimizer is SGD with this learning rate and no momentum.

    The strategy derives the mean gradient from the model's change, which is wrong for any other kind of step.

    Raises:
        WrongResult: The optimizer makes another kind of step.
    """
    groups = optimizer.param_groups
    if not isinstance(optimizer, torch.optim.SGD):
        mismatch = type(optimizer).__name__
    elif any(group["momentum"] for group in groups):
        mismatch = "momentum"
    elif wrong_rates := [float(group["lr"]) for group in groups if not math.isclose(group["lr"], rate, rel_tol=1e-6)]:
        mismatch = f"the learning rate {wrong_rates[0]:g}"
    else:
        return
    detail = f"the training uses {mismatch}; write torch.optim.SGD(…, lr={rate:g})"
    raise WrongResult(failure_codes.PLAIN_SGD_REQUIRED, detail)


def _read_solver_settings(optimizer: torch.optim.Optimizer, group: Mapping[str, Any]) -> SolverSettings:
    if not isinstance(optimizer, torch.optim.SGD):
        return SolverSettings(type(optimizer).__name__)
    no_momentum_yet = all(optimizer.state.get(p, {}).get("momentum_buffer") is None for p in group["params"])
    momentum = float(group["momentum"])
    return SolverSettings("SGD", float(group["lr"]), momentum, group["nesterov"], no_momentum_yet)


def _is_nested_step() -> bool:
    """For a hook: whether this step was called by another, as ``super().step()`` is. torch calls the hooks for both."""
    # Frame 1 is the hook, and frame 2 is torch's wrapper of `step`. A nested step has that wrapper on the stack twice.
    wrapper = sys._getframe(2)
    outer = wrapper.f_back
    while outer is not None and outer.f_code is not wrapper.f_code:  # `traceback` would also compute line numbers
        outer = outer.f_back
    return outer is not None and wrapper.f_globals.get("__name__") == "torch.optim.optimizer"


def _has_builtin_step(optimizer: torch.optim.Optimizer) -> bool:
    return str(type(optimizer).step.__module__).startswith("torch.optim.")


def _find_closure(args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> Callable[..., Any] | None:
    """Finds the closure among the arguments of a step. A wrapper takes it as the first of its ``*args``."""
    optimizer = args[0]
    candidates = [kwargs.get("closure")]
    for value, parameter in zip(args, inspect.signature(type(optimizer).step).parameters.values(), strict=False):
        if parameter.name == "closure" or parameter.kind is parameter.VAR_POSITIONAL:
            candidates.append(value)
    return next(filter(callable, candidates), None)


def _on_device(tensors: dict[torch.Tensor, torch.Tensor], parameter: torch.Tensor) -> torch.Tensor:
    """Returns a parameter's entry on the parameter's device. It stays there, so it is copied once and not each step."""
    tensors[parameter] = tensors[parameter].to(parameter.device)
    return tensors[parameter]


class OptimizerSteps:
    """A context that counts the optimizer steps on a module, and applies the strategy's additions to the gradients.

    The proximal term is μ·(w − x) (Li et al. 2020, arXiv 1812.06127).

    Args:
        anchor: The values x. By default they are the parameters' values at the beginning.
        correction: What is added to the gradients unchanged, such as SCAFFOLD's c − cᵢ.
        plain_rate: The learning rate, if the strategy assumes plain SGD.
        after_step: A function that is called after each step on the module, and is told whether it may set the weights.
            It is called with False at the end if something else has changed the weights since the last step.
        ctx: The context that gets a notice if the optimizer is not the one that FedNova assumes.

    Attributes:
        done: The steps that all optimizers together have made on the module.
        foreign: The parameters that an optimizer has stepped but that do not belong to the module.
    """

    def __init__(
        self,
        module: torch.nn.Module,
        mu: float,
        anchor: Mapping[torch.Tensor, torch.Tensor] | None = None,
        correction: Mapping[torch.Tensor, torch.Tensor] | None = None,
        plain_rate: float | None = None,
        after_step: Callable[[bool], None] | None = None,
        ctx: Context | None = None,
    ) -> None:
        self._solver = None if ctx is None else SolverCheck(ctx)
        self._after_step = after_step
        self._plain_rate = plain_rate
        self.done = 0
        # An optimizer is identified by the id of its first parameter, since each epoch may make a new one.
        self._steps_by_optimizer: dict[int, int] = defaultdict(int)
        self.foreign: set[torch.Tensor] = set()
        self._mu = mu
        self._parameters = set(module.parameters())
        trained = [p for p in self._parameters if p.requires_grad]
        self._anchor = {p: (anchor or {}).get(p, p).detach().clone() for p in trained} if mu else {}
        self._correction = dict(correction or {})
        self.corrected: set[torch.Tensor] = set()  # those that have got the additions in some step
        self._undo_after_step = ExitStack()
        # The optimizer of the last step and its parameters, if that step needed neither additions nor checks.
        self._fast_path: tuple[weakref.ref[torch.optim.Optimizer], list[torch.Tensor]] | None = None
        self._after_last_step: dict[torch.Tensor, torch.Tensor] = {}  # only for ``after_step``

    @property
    def max_per_parameter(self) -> int:
        """The most steps on one parameter. Several optimizers may each train a part of the module."""
        return max(self._steps_by_optimizer.values(), default=0)

    def __enter__(self) -> OptimizerSteps:
        self._handles = [register_optimizer_step_pre_hook(self._before_step)]
        if self._after_step is not None or self._anchor or self._correction:
            self._handles.append(register_optimizer_step_post_hook(self._finish_step))
        return self

    def __exit__(self, *_: object) -> None:
        self._undo_after_step.close()
        for handle in self._handles:
            handle.remove()
        # The script may clamp or mask the weights after `optimizer.step()`, which ``after_step`` has not seen.
        unchanged = all(torch.equal(p, saved.to(p)) for p, saved in self._after_last_step.items())
        if self._after_step is not None and not unchanged:
            self._after_step(False)

    def _finish_step(self, optimizer: torch.optim.Optimizer, *_: object) -> None:
        """Called by torch after each optimizer step."""
        if not _is_nested_step():
            self._undo_after_step.close()
        optimized = (p for group in optimizer.param_groups for p in group["params"])
        if self._after_step is not None and not self._parameters.isdisjoint(optimized):
            # A third-party optimizer may keep a copy of the weights. Of several optimizers, each makes part of a step.
            may_set_weights = _has_builtin_step(optimizer) and len(self._steps_by_optimizer) == 1
            self._after_step(may_set_weights)
            self._after_last_step = {p: p.detach().clone() for p in self._parameters if p.requires_grad}

    def _before_step(self, optimizer: torch.optim.Optimizer, args: Any, kwargs: Any) -> Any:
        """Called by torch before each optimizer step. Returns new arguments for the step, or None to keep them."""
        optimized: list[torch.Tensor] = []
        for group in optimizer.param_groups:
            optimized += group["params"]
        # The usual step under FedAvg has the same optimizer and parameters as the last, and is only counted.
        if self._fast_path:
            last_optimizer, last = self._fast_path
            if (
                last_optimizer() is optimizer
                and len(optimized) == len(last)
                and all(map(is_, optimized, last, strict=True))
            ):
                self.done += 1
                self._steps_by_optimizer[id(optimized[0])] += 1
                return None
        self._fast_path = None
        if _is_nested_step():  # the outer step has been counted, and has got the additions
            return None
        self._undo_after_step.close()  # the step before may have raised
        stepped = [p for p in optimized if p in self._parameters]
        if len(stepped) < len(optimized):
            self.foreign.update(p for p in optimized if p.requires_grad and p not in self._parameters)
        if stepped:
            self.done += 1
            self._steps_by_optimizer[id(stepped[0])] += 1
        if stepped and self._plain_rate is not None:
            _require_plain_sgd(optimizer, self._plain_rate)
        if self._solver is not None and self._solver.active:
            for group in optimizer.param_groups:
                trained = [p for p in group["params"] if p.requires_grad and p in self._parameters]
                if trained:
                    self._solver.observe(_read_solver_settings(optimizer, group), id(trained[0]))
        if self._anchor or self._correction:
            return self._inject_terms(optimizer, stepped, args, kwargs)
        is_checked = self._plain_rate is not None or (self._solver is not None and self._solver.active)
        # The fast path does not look for nested steps, so it is only for torch's own classes, which make none.
        if 0 < len(stepped) == len(optimized) and not is_checked and type(optimizer) in vars(torch.optim).values():
            self._fast_path = weakref.ref(optimizer), optimized
        return None

    def _inject_terms(
        self, optimizer: torch.optim.Optimizer, stepped: list[torch.Tensor], args: Any, kwargs: Any
    ) -> Any:
        """Applies the additions now, or returns the step's arguments with a closure that will apply them."""
        parameters = [p for p in stepped if p in self._anchor or p in self._correction]
        closure = _find_closure(args, kwargs) if parameters else None
        if closure is None:
            self._add_terms(optimizer, parameters, getattr(optimizer, "grad_scale", None))
            # A third-party step, such as SAM's, may zero the gradients and compute them again.
            if not _has_builtin_step(optimizer):
                for p in parameters:
                    if p.requires_grad:
                        self._undo_after_step.enter_context(p.register_hook(partial(self._add_again_if_zeroed, p)))
            return None

        # A closure computes the gradients within the step, maybe several times. The loss gets the proximal term too,
        # since a line search such as that of LBFGS compares it with the gradients.
        def with_terms(*closure_args: Any, **closure_kwargs: Any) -> Any:
            loss = closure(*closure_args, **closure_kwargs)
            self._add_terms(optimizer, parameters, scale=None)
            return None if loss is None else loss + self._mu / 2 * self._squared_drift(parameters)

        return (
            tuple(with_terms if value is closure else value for value in args),
            {name: with_terms if value is closure else value for name, value in kwargs.items()},
        )

    def _add_again_if_zeroed(self, parameter: torch.Tensor, gradient: torch.Tensor) -> torch.Tensor:
        """Applies the additions to a gradient that a step computes itself, unless they are still in the parameter's."""
        if parameter.grad is None or not parameter.grad.any():
            gradient = gradient.clone()
            self._add_to(gradient, parameter, scale=None)
        return gradient

    def _add_terms(
        self, optimizer: torch.optim.Optimizer, parameters: list[torch.Tensor], scale: torch.Tensor | None
    ) -> None:
        for parameter in parameters:
            if self._needs_dense_gradient(optimizer, parameter):
                original = parameter.grad
                parameter.grad = torch.zeros_like(parameter) if original is None else original.to_dense()
                self._undo_after_step.callback(setattr, parameter, "grad", original)
            if parameter.grad is not None:
                self._add_to(parameter.grad, parameter, scale)
            if parameter.requires_grad or parameter.grad is not None:
                self.corrected.add(parameter)

    def _needs_dense_gradient(self, optimizer: torch.optim.Optimizer, parameter: torch.Tensor) -> bool:
        """Whether the additions apply to values that the loss has not touched, and that the optimizer would skip.

        Without its correction, a head for which one silo has no labels would never reach the optimum.
        """
        if not (parameter.requires_grad and _has_builtin_step(optimizer)):
            return False
        if isinstance(optimizer, torch.optim.SparseAdam):  # it refuses dense gradients
            return False
        if parameter.grad is None:
            return parameter in self._correction or bool(self._drift(parameter).any())
        return parameter.grad.is_sparse and parameter in self._correction and self._plain_rate is not None

    def _add_to(self, gradient: torch.Tensor, parameter: torch.Tensor, scale: torch.Tensor | None) -> None:
        """Applies the additions to one gradient. A fused optimizer will divide the gradient by ``scale``."""
        additions = [self._mu * self._drift(parameter)] if parameter in self._anchor else []
        if parameter in self._correction:
            additions.append(_on_device(self._correction, parameter))
        for addition in additions:
            added = addition if scale is None else addition * scale.to(addition.device)
            sparse = gradient.is_sparse  # only the rows that were used are trained, and get the addition
            gradient.add_(added.sparse_mask(gradient.coalesce()) if sparse else added)

    def _drift(self, parameter: torch.Tensor) -> torch.Tensor:
        """Returns w − x."""
        return parameter.detach() - _on_device(self._anchor, parameter)

    def _squared_drift(self, parameters: list[torch.Tensor]) -> float:
        """Returns ‖w − x‖² over the parameters that get the proximal term."""
        anchored = [p for p in parameters if p.grad is not None and p in self._anchor]
        return sum(float(self._drift(p).abs().square().sum()) for p in anchored)
