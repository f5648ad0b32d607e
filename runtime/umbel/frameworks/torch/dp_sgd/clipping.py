"""Computes each unit's gradient from the loss of one example, clips it, and adds it to a sum.

The loss never sees two examples. It runs under `torch.func.vmap`, which gives the results of separate calls. If vmap
cannot run the model, it is called for one example after the other, which works for whatever autograd does.
"""

from __future__ import annotations

import logging
import math
import warnings
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import torch
from torch import Tensor, nn

from umbel.frameworks.torch.dp_sgd import refusals
from umbel.frameworks.torch.dp_sgd.gradient_counts import GradientCounts
from umbel.frameworks.torch.dp_sgd.refusals import refusal
from umbel.frameworks.torch.dp_sgd.units import ExampleStack, UnitGroup
from umbel.sdk.api import Unsupported

log = logging.getLogger("umbel.client")

MOST_VALUES, MOST_UNITS = 1 << 22, 256  # of the gradients that exist at a time

Loss = Callable[[nn.Module, Any], Any]


def part_size(module: nn.Module) -> int:
    """Returns how many gradients of the module are computed at a time."""
    values: int = sum(parameter.numel() for parameter in module.parameters() if parameter.requires_grad)
    return max(1, min(MOST_UNITS, MOST_VALUES // max(1, values)))


class ClippedGradients:
    """The clipped gradients of a module's trained ``parameters``. A unit's gradient is the mean over its examples.

    ``vectorized``: whether vmap is used; it becomes False when that fails.
    """

    def __init__(self, module: nn.Module, loss: Loss, clip: float, vectorized: bool = True) -> None:
        self._module, self._loss, self._clip, self.vectorized = module, loss, clip, vectorized
        self._with_loss = _WithLoss(module, loss)
        self._named = {
            name: parameter for name, parameter in self._with_loss.named_parameters() if parameter.requires_grad
        }
        self.parameters = list(self._named.values())
        self._at_once = part_size(module)
        self.counts = GradientCounts()
        if any(parameter.is_complex() for parameter in self.parameters):
            raise refusal(refusals.COMPLEX)

    def zeros(self, *rows: int) -> list[Tensor]:
        """Returns a tensor like each parameter, in at least float32."""
        return [p.new_zeros((*rows, *p.shape), dtype=_wide(p)) for p in self.parameters]

    def add(self, part: UnitGroup, totals: list[Tensor]) -> None:
        """Adds the units of a part to ``totals``. With a clip, a gradient that is not finite counts as zero."""
        if len(part.sizes) == sum(part.sizes):
            for _, gradients in self._by_example(part):
                self._add_clipped(gradients, totals)
            return
        sizes = torch.tensor(part.sizes)
        owners, sums = torch.repeat_interleave(sizes), self.zeros(len(sizes))
        for places, gradients in self._by_example(part):
            for total, rows in zip(sums, gradients, strict=True):
                total.index_add_(0, owners[places].to(total.device), rows.to(total.dtype))
        self._add_clipped([total.div_(sizes.to(total).view(-1, *[1] * (total.dim() - 1))) for total in sums], totals)

    def _add_clipped(self, gradients: list[Tensor], totals: list[Tensor]) -> None:
        rows = [gradient.reshape(len(gradient), -1).to(_wide(gradient)) for gradient in gradients]
        norms = (
            torch.stack([torch.linalg.vector_norm(row, dim=1).cpu().double() for row in rows]).square().sum(0).sqrt()
        )
        self.counts.count(norms)
        if math.isinf(self._clip):  # as in a plain loop, a gradient that is not finite spoils the step
            for total, values in zip(totals, rows, strict=True):
                total += values.sum(0).view(total.shape)
            return
        finite = norms.isfinite()
        factors = (self._clip / norms).clamp(max=1)[finite]
        for total, values in zip(totals, rows, strict=True):
            counted = values if finite.all() else values[finite.to(values.device)]
            total += (factors.to(counted) @ counted).view(total.shape)

    def _by_example(self, part: UnitGroup) -> Iterator[tuple[list[int], list[Tensor]]]:
        """Yields the places of some examples, and for each parameter their gradients as rows."""
        for stack in part.stacks:
            for start in range(0, len(stack.places), self._at_once):
                some = slice(start, start + self._at_once)
                if (together := self._together(stack, some)) is not None:
                    yield stack.places[some], together
                else:
                    for number in range(len(stack.places))[some]:
                        yield [stack.places[number]], self._alone(stack.single(number))

    def _together(self, stack: ExampleStack, some: slice) -> list[Tensor] | None:
        """Returns None if vmap cannot compute these gradients, or would gain nothing."""
        if not (self.vectorized and stack.stacked and len(stack.places[some]) > 1):
            return None
        if any(parameter._backward_hooks for parameter in self.parameters):  # vmap would not call them
            return None

        def loss(values: dict[str, Tensor], batch: Any) -> Tensor:
            return _one_number(torch.func.functional_call(self._with_loss, values, (batch,)))

        values = {name: parameter.detach() for name, parameter in self._named.items()}
        # A copy, since the loss may change its batch in place before vmap fails.
        batches = torch.utils._pytree.tree_map(lambda tensor: tensor[some].clone(), stack.batches)
        mapped = torch.func.vmap(torch.func.grad_and_value(loss), (None, 0), randomness="different")
        try:
            with warnings.catch_warnings():
                warnings.filterwarnings("ignore", "There is a performance drop")
                gradients, losses = mapped(values, batches)
            if not losses.requires_grad:
                return [gradients[name] for name in self._named]
            reason = "it holds on to a parameter, whose gradient vmap would miss"
        except Unsupported:
            raise
        except Exception as error:  # a fault of the script's own is raised again by the loop
            reason = type(error).__name__
        log.info("the loss is computed for one example after the other, since vmap cannot run it (%s)", reason)
        self.vectorized = False
        return None

    def _alone(self, batch: Any) -> list[Tensor]:
        loss = _one_number(self._loss(self._module, batch))
        if any(parameter._post_accumulate_grad_hooks for parameter in self.parameters):  # it could take a step
            raise refusal(refusals.HOOK_ON_EXAMPLE)
        return [gradient[None] for gradient in gradients_of(loss, self.parameters)]


def gradients_of(loss: Tensor, parameters: list[Tensor]) -> list[Tensor]:
    """Returns the dense gradients, and leaves none in ``.grad``. It calls `backward`, because `torch.autograd.grad`
    fails on a reentrant checkpoint, or misses the parameters in it."""
    for parameter in parameters:
        parameter.grad = None
    try:
        if loss.requires_grad:  # otherwise the script leaves this example out
            loss.backward()
        return [
            torch.zeros_like(parameter) if parameter.grad is None else parameter.grad.to_dense()
            for parameter in parameters
        ]
    finally:
        for parameter in parameters:
            parameter.grad = None


class _WithLoss(nn.Module):  # type: ignore[misc]
    """A module whose result is the loss, so that `functional_call` replaces the parameters while the loss runs."""

    def __init__(self, module: nn.Module, loss: Loss) -> None:
        super().__init__()
        self.module, self._loss = module, partial(loss, module)

    def forward(self, batch: Any) -> Any:
        return self._loss(batch)


def _one_number(loss: Any) -> Tensor:
    if not isinstance(loss, Tensor) or loss.numel() != 1:
        found = f"a tensor of shape {tuple(loss.shape)}" if isinstance(loss, Tensor) else f"a {type(loss).__name__}"
        raise refusal(refusals.NO_NUMBER, found)
    return loss.reshape(())


def _wide(tensor: Tensor) -> torch.dtype:
    return torch.promote_types(tensor.dtype, torch.float32)
