"""Computes the gradient of each privacy unit, which is an example or a person, clips it, and adds it to a sum.

The loss never sees two examples. It runs under `torch.func.vmap`, which gives the results of separate calls. If vmap
cannot run the model, it is called for one example after the other, which works for whatever autograd does.
Under vmap, the gradients of linear layers and embeddings are never materialized: `factors` has their ghost clipping.
"""

import logging
import math
import warnings
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any

import torch
from torch import Tensor, nn
from torch.utils._pytree import tree_leaves, tree_map

from umbel.frameworks.common import dp_sgd_refusals as refusals
from umbel.frameworks.common.dp_sgd_refusals import refusal
from umbel.frameworks.torch.dp_sgd.factors import Factors, GhostPlan, LayerRecorder, plan_ghost_clipping
from umbel.frameworks.torch.dp_sgd.gradient_counts import GradientCounts
from umbel.frameworks.torch.dp_sgd.units import ExampleStack, UnitGroup
from umbel.sdk.api import Unsupported

log = logging.getLogger("umbel.client")

# Limits for the memory of one microbatch.
MAX_GRADIENT_VALUES = 1 << 22
MAX_UNITS = 256
# Half of the Poisson batches of about 256 would need a second pass for a few units. A silo allows so many more. A
# simulation does not, since that changes the last bits of its sums.
SPARE_UNITS = 64
MAX_ACTIVATIONS = 1 << 24  # values that are saved for the backward pass

Loss = Callable[[nn.Module, Any], Any]


def choose_microbatch_size(module: nn.Module, first: UnitGroup, persons: bool, spare_units: int = 0) -> int:
    """Returns how many units like the ``first`` are loaded at a time. Each person needs a whole gradient."""
    leaves = tree_leaves([stack.batches for stack in first.stacks])
    input_values: int = sum(leaf.numel() for leaf in leaves if isinstance(leaf, Tensor))
    max_units = _max_full_gradients(module) if persons else MAX_UNITS + spare_units
    return max(1, min(max_units, MAX_ACTIVATIONS // max(1, input_values)))


def _max_full_gradients(module: nn.Module) -> int:
    """Returns how many whole gradients of the module may exist at a time."""
    gradient_values: int = sum(parameter.numel() for parameter in module.parameters() if parameter.requires_grad)
    return max(1, min(MAX_UNITS, MAX_GRADIENT_VALUES // max(1, gradient_values)))


class ClippedGradients:
    """The clipped gradients of a module's trained parameters. A unit's gradient is the mean over its examples.

    Attributes:
        vectorized: Whether vmap is used. Becomes False when vmap fails.
    """

    def __init__(
        self, module: nn.Module, loss: Loss, clip: float, vectorized: bool = True, spare_units: int = 0
    ) -> None:
        self._max_units = MAX_UNITS + spare_units
        self._module = module
        self._loss = loss
        self._clip = clip
        self.vectorized = vectorized
        self._with_loss = _WithLoss(module, loss)
        self._named_parameters = {
            name: parameter for name, parameter in self._with_loss.named_parameters() if parameter.requires_grad
        }
        self.parameters = list(self._named_parameters.values())
        self._plans: dict[object, GhostPlan] = {}  # by the shapes and dtypes of the examples
        self.counts = GradientCounts()
        if any(parameter.is_complex() for parameter in self.parameters):
            raise refusal(refusals.COMPLEX)

    def zeros(self, *rows: int) -> list[Tensor]:
        """Returns a tensor like each parameter, in at least float32."""
        return [p.new_zeros((*rows, *p.shape), dtype=_at_least_float32(p)) for p in self.parameters]

    def add(self, microbatch: UnitGroup, totals: list[Tensor]) -> None:
        """Adds each unit's clipped gradient to ``totals``. With a clip, one that is not finite counts as zero."""
        one_example_per_unit = len(microbatch.sizes) == sum(microbatch.sizes)
        if one_example_per_unit:
            for _, gradients in self._per_example_gradients(microbatch, factored=True):
                self._add_clipped(gradients, totals)
            return
        # A person's gradients are averaged before they are clipped, so they have to be materialized.
        sizes = torch.tensor(microbatch.sizes)
        unit_of_example = torch.repeat_interleave(sizes)  # sizes [2, 1] give [0, 0, 1]
        sums = self.zeros(len(sizes))
        for indices, gradients in self._per_example_gradients(microbatch, factored=False):
            for total, rows in zip(sums, gradients, strict=True):
                assert isinstance(rows, Tensor), "they are not factored"
                total.index_add_(0, unit_of_example[indices].to(total.device), rows.to(total.dtype))
        means = [total.div_(sizes.to(total).view(-1, *[1] * (total.dim() - 1))) for total in sums]
        self._add_clipped(means, totals)

    def _add_clipped(self, gradients: Sequence[Tensor | Factors], totals: list[Tensor]) -> None:
        """Adds Σᵢ min(1, clip / ‖gᵢ‖)·gᵢ, where the norm is over all parameters. With a clip of 1, the gradients (3, 4)
        and (0.1, 0) add (0.7, 0.8). Both arguments have an entry for each parameter."""
        flat_gradients: list[Tensor | Factors] = []
        norms_by_parameter = []
        for gradient in gradients:
            if isinstance(gradient, Factors):
                flat_gradients.append(gradient)
                norms_by_parameter.append(gradient.norms())
            else:
                rows = gradient.reshape(len(gradient), -1).to(_at_least_float32(gradient))
                flat_gradients.append(rows)
                norms_by_parameter.append(torch.linalg.vector_norm(rows, dim=1))
        norms = torch.stack([norm.cpu().double() for norm in norms_by_parameter]).square().sum(0).sqrt()
        self.counts.count(norms)
        if math.isinf(self._clip):  # as in a plain loop, a gradient that is not finite spoils the step
            counted = torch.ones_like(norms, dtype=torch.bool)
            scales = torch.ones_like(norms)
        else:
            counted = norms.isfinite()
            scales = (self._clip / norms).clamp(max=1)[counted]
        for total, values in zip(totals, flat_gradients, strict=True):
            if isinstance(values, Factors):
                values.add_to(total, counted, scales)
            else:
                rows = values if counted.all() else values[counted.to(values.device)]
                total += (scales.to(rows) @ rows).view(total.shape)

    def _per_example_gradients(
        self, microbatch: UnitGroup, *, factored: bool
    ) -> Iterator[tuple[list[int], Sequence[Tensor | Factors]]]:
        """Yields the indices of a chunk of examples, and for each parameter their gradients as rows or as factors."""
        for stack in microbatch.stacks:
            plan = self._get_plan(stack) if self._can_vmap(stack, slice(None)) else GhostPlan()
            if not factored:
                plan = GhostPlan((), plan.activations)
            materialized = sum(parameter.numel() for parameter in set(self.parameters) - plan.weights)
            limits = (MAX_GRADIENT_VALUES // max(1, materialized), MAX_ACTIVATIONS // max(1, plan.activations))
            chunk_size = max(1, min(self._max_units, *limits))
            for start in range(0, len(stack.indices), chunk_size):
                chunk = slice(start, start + chunk_size)
                if self._can_vmap(stack, chunk) and (gradients := self._vmap_gradients(stack, chunk, plan)) is not None:
                    yield stack.indices[chunk], gradients
                else:
                    for row in range(len(stack.indices))[chunk]:
                        yield [stack.indices[row]], self._single_gradient(stack.single(row))

    def _can_vmap(self, stack: ExampleStack, chunk: slice) -> bool:
        hooked = any(parameter._backward_hooks for parameter in self.parameters)  # vmap would not call them
        return self.vectorized and stack.stacked and len(stack.indices[chunk]) > 1 and not hooked

    def _get_plan(self, stack: ExampleStack) -> GhostPlan:
        signature = tuple((leaf.shape[1:], leaf.dtype) for leaf in tree_leaves(stack.batches))
        if signature not in self._plans:
            batch = tree_map(torch.clone, stack.single(0))
            frozen = [*self._module.parameters()]
            try:
                with torch.random.fork_rng([]):  # the trial must not shift the random numbers of dropout
                    plan = plan_ghost_clipping(lambda: _require_scalar(self._with_loss(batch)), self.parameters, frozen)
            except Exception:
                # This plan allows one example at a time. An error in the user's loss is raised again there.
                plan = GhostPlan((), MAX_ACTIVATIONS)
            self._plans[signature] = plan
        return self._plans[signature]

    def _vmap_gradients(self, stack: ExampleStack, chunk: slice, plan: GhostPlan) -> list[Tensor | Factors] | None:
        """Returns each parameter's per-example gradients, or None if vmap cannot compute them."""
        factored = plan.weights

        def loss(weights: dict[str, Tensor], output_zeros: list[Tensor], batch: Any) -> tuple[Tensor, list[Tensor]]:
            with LayerRecorder(factored, output_zeros) as recorder:
                value = _require_scalar(torch.func.functional_call(self._with_loss, weights, (batch,)))
            if [id(call.weight) for call in recorder.calls] != [id(call.weight) for call in plan.calls]:
                raise RuntimeError("the sequence of layer calls differs from the trial run")
            return value, recorder.inputs

        weights = {name: p.detach() for name, p in self._named_parameters.items() if p not in factored}
        output_zeros = [call.output for call in plan.calls]
        # A copy, since the loss may change its batch in place before vmap fails.
        batches = tree_map(lambda tensor: tensor[chunk].clone(), stack.batches)
        # The derivative by `weights` gives ordinary gradients. That by `output_zeros` gives the gradients at the
        # outputs of the factored layers.
        differentiated = torch.func.grad_and_value(loss, argnums=(0, 1), has_aux=True)
        mapped = torch.func.vmap(differentiated, in_dims=(None, None, 0), randomness="different")
        try:
            with warnings.catch_warnings():
                warnings.filterwarnings("ignore", "There is a performance drop")
                (materialized, output_gradients), (losses, inputs) = mapped(weights, output_zeros, batches)
            # All parameters were detached, so the losses require a gradient only if one was reached in another way.
            if not losses.requires_grad:
                uses = list(zip(plan.calls, inputs, output_gradients, strict=True))
                gradients: list[Tensor | Factors] = []
                for name, parameter in self._named_parameters.items():
                    if name in materialized:
                        gradients.append(materialized[name])
                    else:
                        gradients.append(Factors.of([use for use in uses if use[0].weight is parameter]))
                return gradients
            reason = "it holds on to a parameter, whose gradient vmap would miss"
        except Unsupported:
            raise
        except Exception as error:  # an error in the user's loss is raised again by `_single_gradient`
            reason = type(error).__name__
        log.info("the loss is computed one example at a time, since vmap cannot run it (%s)", reason)
        self.vectorized = False
        return None

    def _single_gradient(self, batch: Any) -> list[Tensor]:
        loss = _require_scalar(self._loss(self._module, batch))
        if any(parameter._post_accumulate_grad_hooks for parameter in self.parameters):  # it could take a step
            raise refusal(refusals.HOOK_ON_EXAMPLE)
        return [gradient[None] for gradient in compute_gradients(loss, self.parameters)]


def compute_gradients(loss: Tensor, parameters: list[Tensor]) -> list[Tensor]:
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
        self.module = module
        self._loss = partial(loss, module)

    def forward(self, batch: Any) -> Any:
        return self._loss(batch)


def _require_scalar(loss: Any) -> Tensor:
    if not isinstance(loss, Tensor) or loss.numel() != 1:
        actual = f"a tensor of shape {tuple(loss.shape)}" if isinstance(loss, Tensor) else f"a {type(loss).__name__}"
        raise refusal(refusals.NO_NUMBER, actual)
    return loss.reshape(())


def _at_least_float32(tensor: Tensor) -> torch.dtype:
    return torch.promote_types(tensor.dtype, torch.float32)
