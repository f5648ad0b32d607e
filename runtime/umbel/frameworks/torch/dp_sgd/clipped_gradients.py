"""Computes the gradient of each privacy unit, which is an example or a person, clips it, and adds it to a sum.

The loss never sees two examples. It runs under `torch.func.vmap`, which gives the results of separate calls. If vmap
cannot run the model, it is called for one example after the other, which works for whatever autograd does.
Under vmap, the gradients of linear layers and embeddings are never materialized: `factors` has their ghost clipping.

A GPU selects its kernels by the size of a batch, and kernels round differently. Below float32, an example could thus
move the others' gradients just by being sampled. So there each call of vmap is filled to a fixed number of rows. Nor
does an example decide how the others are computed: a GPU plans on a made-up one, and under vmap the loss can read no
value.
"""

import contextlib
import logging
import warnings
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import cache, partial
from typing import Any

import torch
from torch import Tensor, nn
from torch.utils._pytree import tree_leaves, tree_map

from umbel.errors import place_of
from umbel.frameworks.common import dp_sgd_refusals as refusals
from umbel.frameworks.common.dp_sgd_refusals import refusal
from umbel.frameworks.torch.device_memory import reraise_gpu_failure
from umbel.frameworks.torch.dp_sgd.buckets import make_buckets
from umbel.frameworks.torch.dp_sgd.clipping import Clipping, at_least_float32, combine_norms
from umbel.frameworks.torch.dp_sgd.factors import Factors, GhostPlan, LayerRecorder, plan_ghost_clipping
from umbel.frameworks.torch.dp_sgd.gradient_counts import GradientCounts
from umbel.frameworks.torch.dp_sgd.limits import MicrobatchLimits
from umbel.frameworks.torch.dp_sgd.made_up_example import made_up_like
from umbel.frameworks.torch.dp_sgd.units import ExampleStack, UnitGroup
from umbel.frameworks.torch.precision import trains_in_tf32
from umbel.sdk.api import Unsupported

log = logging.getLogger("umbel.client")

MAX_FILLED_RAGGED = 32  # examples of many shapes would each be filled to a whole batch
VMAP_REMEDY = "for speed, avoid `.item()`, branches on a tensor's values, and in-place writes to other tensors there"

Loss = Callable[[nn.Module, Any], Any]


def choose_microbatch_size(module: nn.Module, first: UnitGroup, limits: MicrobatchLimits, *, persons: bool) -> int:
    """Returns how many units like the ``first`` are loaded at a time. Each person needs a whole gradient."""
    leaves = tree_leaves([stack.batches for stack in first.stacks])
    input_values: int = sum(leaf.numel() for leaf in leaves if isinstance(leaf, Tensor))
    max_units = limits.count_full_gradients(module) if persons else limits.units
    return max(1, min(max_units, limits.activations // max(1, input_values)))


class ClippedGradients:
    """The clipped gradients of a module's trained parameters. A unit's gradient is the mean over its examples.

    Args:
        may_be_ragged: Whether the loader's settings suggest that the examples differ in shape.

    Attributes:
        buckets: The parameters of each flat tensor in a step's ``totals``.
    """

    def __init__(
        self,
        module: nn.Module,
        loss: Loss,
        clip: float,
        limits: MicrobatchLimits,
        *,
        vectorized: bool = True,
        may_be_ragged: bool = False,
    ) -> None:
        self._limits = limits
        self._max_filled = MAX_FILLED_RAGGED if may_be_ragged else limits.units
        self._module = module
        self._loss = loss
        self._clip = clip
        self._vectorized = vectorized
        self._failed: dict[object, str] = {}  # why vmap cannot be used, by `_get_failure_key`
        self._with_loss = _WithLoss(module, loss)
        self._named_parameters = {
            name: parameter for name, parameter in self._with_loss.named_parameters() if parameter.requires_grad
        }
        self.parameters = list(self._named_parameters.values())
        # Under vmap, a CPU gains nothing from buckets.
        self.buckets = make_buckets(self.parameters, joins=limits.on_gpu or not vectorized)
        self._plans: dict[object, GhostPlan] = {}  # by the shapes and dtypes of the examples
        self.counts = GradientCounts()
        if any(parameter.is_complex() for parameter in self.parameters):
            raise refusal(refusals.COMPLEX)
        self._uses_tf32 = trains_in_tf32(module)

    def zeros(self) -> list[Tensor]:
        """Returns the ``totals`` of a step without noise."""
        return [torch.zeros(bucket.shape, dtype=bucket.dtype, device=bucket.device) for bucket in self.buckets]

    def add(self, microbatch: UnitGroup, totals: list[Tensor]) -> None:
        """Adds each unit's clipped gradient to ``totals``. With a clip, one that is not finite counts as zero."""
        one_example_per_unit = len(microbatch.sizes) == sum(microbatch.sizes)
        if one_example_per_unit:
            for indices, gradients in self._per_example_gradients(microbatch, factored=True):
                self.add_rows(gradients, len(indices), totals)
            return
        # A person's gradients are averaged before they are clipped, so they have to be materialized.
        sizes = torch.tensor(microbatch.sizes)
        unit_of_example = torch.repeat_interleave(sizes)  # sizes [2, 1] give [0, 0, 1]
        sums: list[Any] = [p.new_zeros((len(sizes), *p.shape), dtype=at_least_float32(p)) for p in self.parameters]
        for indices, gradients in self._per_example_gradients(microbatch, factored=False):
            units = unit_of_example[indices]
            for total, rows in zip(sums, gradients, strict=True):
                assert isinstance(rows, Tensor), "they are not factored"
                units = units.to(total.device)
                total.index_add_(0, units, rows[: len(indices)].to(total.dtype))
        for total in sums:
            sizes = sizes.to(total.device)
            total.div_(sizes.view(-1, *[1] * (total.dim() - 1)))
        self.add_rows(sums, len(sizes), totals)

    def add_rows(self, gradients: list[Tensor | Factors], count: int, totals: list[Tensor]) -> None:
        """Adds Σᵢ min(1, clip / ‖gᵢ‖)·gᵢ, where the norm is over all parameters. With a clip of 1, the gradients (3, 4)
        and (0.1, 0) add (0.7, 0.8).

        Args:
            gradients: Each parameter's per-example gradients. The list is emptied, which frees their memory.
            count: The number of examples. Later rows only fill the batch.
        """
        parts = self._pair_with_totals(gradients, totals)
        norms = combine_norms([_compute_norms(values) for _, values in parts])
        self.counts.count(norms[:count])
        clipping = Clipping(norms, self._clip, count, on_gpu=self._limits.on_gpu)
        cast_scales = cache(clipping.scales.to)
        for total, values in parts:
            if isinstance(values, Factors):
                values.add_to(total, clipping)
                continue
            scales = cast_scales(total.device, total.dtype)
            if self._limits.on_gpu:
                total.view(-1).addmv_(clipping.select(values).T, scales)
            elif len(scales) == 1 and not self._vectorized:
                total.view(-1).addcmul_(clipping.select(values)[0], scales)
            else:  # a simulation's last bits depend on this form
                total += (scales @ clipping.select(values)).view(total.shape)

    def _pair_with_totals(
        self, gradients: list[Tensor | Factors], totals: list[Tensor]
    ) -> list[tuple[Tensor, Tensor | Factors]]:
        """Returns the gradients as flat rows or as factors, each with the part of ``totals`` that it is added to."""
        parts: list[tuple[Tensor, Tensor | Factors]] = []
        for bucket, total in zip(self.buckets, totals, strict=True):
            own = gradients[: len(bucket.parameters)]
            del gradients[: len(own)]
            tensors = [gradient for gradient in own if isinstance(gradient, Tensor)]
            if len(tensors) == len(own):
                parts.append((total, bucket.join(tensors)))
            else:
                rows = (bucket.join([gradient]) if isinstance(gradient, Tensor) else gradient for gradient in own)
                parts += zip(bucket.split(total), rows, strict=True)
        return parts

    def describe_path(self, first: UnitGroup) -> str:
        """Tries vmap on examples like the ``first``, and says how many are computed at a time.

        On a GPU the trial has the size of a step, so that a lack of memory shows before any budget is spent.
        """
        stack = first.stacks[0]
        plan = self._get_plan(stack) if self._can_vmap(stack) else GhostPlan()
        size = self._choose_chunk_size(plan)
        rows = max(2, min(size, self._max_filled)) if self._limits.on_gpu else 2
        if size > 1 and self._can_vmap(stack) and self._vmap_gradients(stack, slice(1), plan, rows) is not None:
            return f"up to {size} examples at a time"
        return f"one example at a time, since {self._find_obstacle(stack) or 'more would need too much memory'}"

    def _per_example_gradients(
        self, microbatch: UnitGroup, *, factored: bool
    ) -> Iterator[tuple[list[int], list[Tensor | Factors]]]:
        """Yields the indices of a chunk of examples, and for each parameter their gradients as rows or as factors."""
        for stack in microbatch.stacks:
            is_worth_planning = self._limits.on_gpu or len(stack.indices) > 1
            plan = self._get_plan(stack) if is_worth_planning and self._can_vmap(stack) else GhostPlan()
            if not factored:
                plan = replace(plan, calls=())
            chunk_size = self._choose_chunk_size(plan)
            for start in range(0, len(stack.indices), chunk_size):
                chunk = slice(start, start + chunk_size)
                rows = chunk_size if self._is_filled(plan) else len(stack.indices[chunk])
                if rows > 1 and self._can_vmap(stack) and (gradients := self._vmap_gradients(stack, chunk, plan, rows)):
                    yield stack.indices[chunk], gradients
                else:
                    for row in range(len(stack.indices))[chunk]:
                        yield [stack.indices[row]], [*self.compute_single(stack.single(row))]

    def _is_filled(self, plan: GhostPlan) -> bool:
        return self._limits.on_gpu and (plan.has_half_precision or self._uses_tf32)

    def _choose_chunk_size(self, plan: GhostPlan) -> int:
        limits = self._limits
        factored = sum(weight.numel() for weight in plan.weights)
        materialized = sum(bucket.size for bucket in self.buckets) - factored
        sizes = (limits.gradient_values // max(1, materialized), limits.activations // max(1, plan.activations))
        return int(max(1, min(limits.units, *sizes, self._max_filled if self._is_filled(plan) else limits.units)))

    def _can_vmap(self, stack: ExampleStack) -> bool:
        return self._vectorized and not self._find_obstacle(stack)

    def _find_obstacle(self, stack: ExampleStack) -> str:
        """Returns why vmap cannot take these examples and the remedy, or "" if nothing is known against it."""
        if not stack.stacked:
            return "a batch has more than dense tensors; for speed, remove texts and other objects from it"
        if any(parameter._backward_hooks for parameter in self.parameters):
            return "vmap would not call the hooks of the parameters; for speed, remove them"
        return self._failed.get(self._get_failure_key(stack), "") if self._failed else ""

    def _note_failure(self, stack: ExampleStack, reason: str) -> None:
        if not self._failed:
            log.info("the loss is computed one example at a time, since %s", reason)
        self._failed[self._get_failure_key(stack)] = reason

    def _get_failure_key(self, stack: ExampleStack) -> object:
        """On a GPU, a failure of vmap holds only for one shape, so that no example changes how the others round."""
        return _get_signature(stack) if self._limits.on_gpu else None

    def _get_plan(self, stack: ExampleStack) -> GhostPlan:
        signature = _get_signature(stack)
        if signature not in self._plans:
            first = tree_map(torch.clone, stack.single(0))
            example = made_up_like(first) if self._limits.on_gpu else contextlib.nullcontext(first)
            frozen = [*self._module.parameters()]
            try:
                # The trial must not shift the random numbers of dropout.
                with torch.random.fork_rng([]), example as batch:
                    plan = plan_ghost_clipping(lambda: _require_scalar(self._with_loss(batch)), self.parameters, frozen)
            except Exception as error:
                reraise_gpu_failure(error)
                # This plan allows one example at a time. An error in the user's loss is raised again there.
                plan = GhostPlan((), self._limits.activations)
                if self._limits.on_gpu:
                    fault = f"the loss fails on a made-up example ({_describe_error(error)})"
                    self._note_failure(stack, f"{fault}; for speed, check the values in the dataset instead")
            self._plans[signature] = plan
        return self._plans[signature]

    def _vmap_gradients(
        self, stack: ExampleStack, chunk: slice, plan: GhostPlan, rows: int
    ) -> list[Tensor | Factors] | None:
        """Returns each parameter's per-example gradients in so many ``rows``, or None if vmap cannot compute them."""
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
        batches = tree_map(lambda tensor: _fill(tensor[chunk], rows), stack.batches)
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
            reason = "the loss holds on to a parameter; for speed, read it from the module in each call"
        except Unsupported:
            raise
        except Exception as error:  # an error in the user's loss is raised again by `compute_single`
            reraise_gpu_failure(error)
            reason = f"vmap cannot run the loss ({_describe_error(error)}); {VMAP_REMEDY}"
        self._note_failure(stack, reason)
        return None

    def compute_single(self, batch: Any) -> list[Tensor]:
        """Returns one example's gradient of each parameter, as one row."""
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


def _describe_error(error: Exception) -> str:
    """Omits the message, which may quote an example."""
    return " in ".join(filter(None, [type(error).__name__, place_of(error)]))


def _get_signature(stack: ExampleStack) -> object:
    return tuple((leaf.shape[1:], leaf.dtype) for leaf in tree_leaves(stack.batches))


def _fill(examples: Tensor, rows: int) -> Tensor:
    """Returns a copy with so many rows. The added ones repeat the first example, which the loss surely accepts."""
    if len(examples) == rows:
        return examples.clone()
    return torch.cat([examples, examples[:1].expand(rows - len(examples), *examples.shape[1:])])


def _compute_norms(gradients: Tensor | Factors) -> Tensor:
    return gradients.norms() if isinstance(gradients, Factors) else torch.linalg.vector_norm(gradients, dim=1)


def _require_scalar(loss: Any) -> Tensor:
    if not isinstance(loss, Tensor) or loss.numel() != 1:
        actual = f"a tensor of shape {tuple(loss.shape)}" if isinstance(loss, Tensor) else f"a {type(loss).__name__}"
        raise refusal(refusals.NO_NUMBER, actual)
    return loss.reshape(())
