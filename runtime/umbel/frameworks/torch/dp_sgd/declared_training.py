"""Runs one round of DP-SGD for `federate_loss`, where the user supplies a per-example loss and Umbel the loop."""

import contextlib
import math
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import torch
from torch import Tensor, nn
from torch.utils.data import default_collate

from umbel.frameworks.common import dp_sgd_refusals as refusals
from umbel.frameworks.common.by_example.persons import Persons
from umbel.frameworks.common.by_example.repeated_rows import refuse_repeated_rows
from umbel.frameworks.torch.dp_sgd.batches import indices_of
from umbel.frameworks.torch.dp_sgd.buckets import split_all
from umbel.frameworks.torch.dp_sgd.clipped_gradients import ClippedGradients, Loss, choose_microbatch_size
from umbel.frameworks.torch.dp_sgd.comparison import compare_batch_and_example_losses
from umbel.frameworks.torch.dp_sgd.limits import MicrobatchLimits
from umbel.frameworks.torch.dp_sgd.module_guard import ModuleGuard
from umbel.frameworks.torch.dp_sgd.random_source import RandomSource
from umbel.frameworks.torch.dp_sgd.training import RoundNoise
from umbel.frameworks.torch.dp_sgd.units import UnitBatches, UnitGroup
from umbel.sdk.context import Context, call_of
from umbel.sdk.reported_metrics import Remark

# Takes a step's examples, and the gradients that compute single ones. Yields each parameter's per-example gradients for
# some of the examples, with the number of these.
ComputeGroups = Callable[[list[Any], ClippedGradients], Iterator[tuple[list[Any], int]]]


class DeclaredTraining:
    """Samples the batches and takes the steps of one round. A job without DP-SGD omits only clipping and noise.

    A unit is what differential privacy protects: one example, or all examples of one person.

    Args:
        loader: The data loader of the training examples.
        persons: Groups the examples by person, or None if each example is a unit.
        length: The round's (epochs, steps). A step count overrides the epochs.
        loss: The user's per-example loss function.
        vectorized: Whether to try vmap on the loss.
        compute_groups: Computes the gradients in place of vmap on the loss. Each unit has to be one example.
    """

    def __init__(
        self,
        ctx: Context,
        module: nn.Module,
        loader: Any,
        persons: Persons | None,
        length: tuple[float, int | None],
        loss: Loss,
        *,
        vectorized: bool = True,
        compute_groups: ComputeGroups | None = None,
    ) -> None:
        dp_sgd = call_of(ctx).dp_sgd
        random_source = RandomSource.of(ctx, dp_sgd is not None and dp_sgd.secret)
        self._module = module
        self._loss = loss
        self._loader = loader
        self._vectorized = vectorized
        self._compute_groups = compute_groups
        self._has_spare_units = random_source.secret
        self.batches = UnitBatches(
            loader,
            persons,
            random_source,
            lambda first: choose_microbatch_size(module, first, self._find_limits(), persons=bool(persons)),
        )
        if dp_sgd is not None and persons is None:
            refuse_repeated_rows(loader.dataset, indices_of(loader))
        self.noise = None if dp_sgd is None else RoundNoise(ctx, dp_sgd, random_source, self.batches, length)
        self._clip = math.inf if dp_sgd is None else dp_sgd.clip
        self._gradients = self._make_gradients()
        self._trainable = set(self._gradients.parameters)  # all are sent, whichever of them the optimizer trains

    def _find_limits(self) -> MicrobatchLimits:
        return MicrobatchLimits.of(self._module, self.batches.expected_size, has_spare_units=self._has_spare_units)

    def _make_gradients(self) -> ClippedGradients:
        return ClippedGradients(
            self._module,
            self._loss,
            self._clip,
            self._find_limits(),
            vectorized=self._vectorized,
            may_be_ragged=self._loader.collate_fn is not default_collate,
        )

    def compare_with_batches(self, ctx: Context) -> list[Remark]:
        """Returns a remark if the loss of a batch does not follow from those of its examples. Raises Unsupported."""
        with self.guarded():  # the copy shares the frozen parameters, and the loss may hold the module itself
            return compare_batch_and_example_losses(self._module, self._loss, self._loader, ctx)

    def report(self, round_: int) -> tuple[Remark, ...]:
        """Returns remarks about the round's gradients.

        Without DP-SGD, non-finite gradients are not dropped, so the remark about dropped gradients is omitted.
        """
        counts = self._gradients.counts
        return () if self.noise is None and counts.not_finite else counts.report(round_)

    def try_loss(self) -> str:
        """Computes one gradient and discards it, to detect errors before the first round. Raises Unsupported.

        Returns:
            How many examples are computed at a time, and if only one, why.
        """
        first = self.batches.first()
        with self.guarded():
            self._gradients.add(first, self._gradients.zeros())
            return self._gradients.describe_path(first)

    @contextlib.contextmanager
    def unchanged(self) -> Iterator[None]:
        """Under DP-SGD, raises Unsupported if the block changes the module's values. It may move or cast them."""
        guard = None if self.noise is None else ModuleGuard(self._module, self._trainable)
        yield
        if guard is not None:
            guard.check()

    def restrict_to(self, optimizer: torch.optim.Optimizer) -> None:
        """Freezes the parameters that the round's optimizer does not train.

        Their gradients would otherwise count toward the clipping norm.

        Raises:
            Unsupported: A parameter was unfrozen after the setup, or the optimizer has no trainable parameter.
        """
        for name, parameter in self._module.named_parameters():
            if parameter.requires_grad and parameter not in self._trainable:
                raise refusals.refusal(refusals.THAWED, repr(name))
        optimized = {p for group in optimizer.param_groups for p in group["params"] if p.requires_grad}
        if not optimized & self._trainable:
            raise refusals.refusal(refusals.NOTHING_TRAINED)
        for parameter in self._trainable - optimized:
            parameter.requires_grad_(False)
        self._gradients = self._make_gradients()  # creating the optimizer may also have moved the module

    def train(self, optimizer: torch.optim.Optimizer, batches: Iterable[Iterator[UnitGroup]]) -> None:
        """Takes one step for each batch, also for an empty one. Raises Unsupported."""
        with self.guarded():
            for batch in batches:
                self.set_gradients(batch)
                optimizer.step()
                self._module.zero_grad()

    def set_gradients(self, batch: Iterator[UnitGroup]) -> None:
        """Sets ``.grad`` to (noise + sum of the clipped gradients) / expected batch size. Raises Unsupported."""
        buckets = self._gradients.buckets
        totals = self._gradients.zeros() if self.noise is None else self.noise.draw_for_step(buckets)
        self._add_batch(batch, totals)
        for total in totals:
            if self.noise is not None:
                self.noise.round_to_grid(total)
            # Dividing by the actual size would reveal how many units were sampled.
            total.div_(self.batches.expected_size)
        for parameter, total in zip(self._gradients.parameters, split_all(buckets, totals), strict=True):
            parameter.grad = total.to(parameter.dtype)

    def _add_batch(self, batch: Iterator[UnitGroup], totals: list[Tensor]) -> None:
        if self._compute_groups is None:
            for microbatch in batch:
                self._gradients.add(microbatch, totals)
            return
        stacks = [stack for microbatch in batch for stack in microbatch.stacks]
        examples = [stack.single(row) for stack in stacks for row in range(len(stack.indices))]
        for gradients, count in self._compute_groups(examples, self._gradients):
            self._gradients.add_rows(gradients, count, totals)

    @contextlib.contextmanager
    def guarded(self) -> Iterator[None]:
        """Raises Unsupported if anything but an optimizer's step changes the module in the block."""
        guard = ModuleGuard(self._module, self._trainable)
        with guard.attached(), torch.enable_grad():
            yield
        guard.check()
