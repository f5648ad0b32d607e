"""Runs one round of DP-SGD for `federate_loss`, where the user supplies a per-example loss and Umbel the loop."""

import contextlib
import math
from collections.abc import Iterable, Iterator
from typing import Any

import torch
from torch import nn

from umbel.frameworks.common import dp_sgd_refusals as refusals
from umbel.frameworks.common.by_example.persons import Persons
from umbel.frameworks.common.by_example.repeated_rows import refuse_repeated_rows
from umbel.frameworks.torch.dp_sgd.batches import indices_of
from umbel.frameworks.torch.dp_sgd.clipped_gradients import SPARE_UNITS, ClippedGradients, Loss, choose_microbatch_size
from umbel.frameworks.torch.dp_sgd.comparison import compare_batch_and_example_losses
from umbel.frameworks.torch.dp_sgd.module_guard import ModuleGuard
from umbel.frameworks.torch.dp_sgd.random_source import RandomSource
from umbel.frameworks.torch.dp_sgd.training import RoundNoise
from umbel.frameworks.torch.dp_sgd.units import UnitBatches, UnitGroup
from umbel.sdk.context import Context, call_of
from umbel.sdk.reported_metrics import Remark


class DeclaredTraining:
    """Samples the batches and takes the steps of one round. A job without DP-SGD omits only clipping and noise.

    A unit is what differential privacy protects: one example, or all examples of one person.

    Args:
        loader: The data loader of the training examples.
        persons: Groups the examples by person, or None if each example is a unit.
        length: The round's (epochs, steps). A step count overrides the epochs.
        loss: The user's per-example loss function.
        vectorized: Whether to try vmap on the loss.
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
    ) -> None:
        dp_sgd = call_of(ctx).dp_sgd
        random_source = RandomSource.of(ctx, dp_sgd is not None and dp_sgd.secret)
        # Extra room in a microbatch, so that a slightly larger Poisson batch needs no second pass.
        self._spare_units = SPARE_UNITS if random_source.secret else 0
        self.batches = UnitBatches(
            loader,
            persons,
            random_source,
            lambda first: choose_microbatch_size(module, first, bool(persons), self._spare_units),
        )
        if dp_sgd is not None and persons is None:
            refuse_repeated_rows(loader.dataset, indices_of(loader))
        self.noise = None if dp_sgd is None else RoundNoise(ctx, dp_sgd, random_source, self.batches, length)
        self._clip = math.inf if dp_sgd is None else dp_sgd.clip
        self._gradients = ClippedGradients(module, loss, self._clip, vectorized, self._spare_units)
        self._trainable = set(self._gradients.parameters)  # all are sent, whichever of them the optimizer trains
        self._module = module
        self._loss = loss
        self._loader = loader

    def compare_with_batches(self, ctx: Context) -> list[Remark]:
        """Returns a remark if the loss of a batch does not follow from the losses of its examples."""
        return compare_batch_and_example_losses(self._module, self._loss, self._loader, ctx)

    def report(self, round_: int) -> tuple[Remark, ...]:
        """Returns remarks about the round's gradients.

        Without DP-SGD, non-finite gradients are not dropped, so the remark about dropped gradients is omitted.
        """
        counts = self._gradients.counts
        return () if self.noise is None and counts.not_finite else counts.report(round_)

    def try_loss(self) -> None:
        """Computes one gradient and discards it, to detect errors before the first round. Raises Unsupported."""
        with self.guarded():
            self._gradients.add(self.batches.first(), self._gradients.zeros())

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
        self._gradients = ClippedGradients(self._module, self._loss, self._clip, spare_units=self._spare_units)

    def train(self, optimizer: torch.optim.Optimizer, batches: Iterable[Iterator[UnitGroup]]) -> None:
        """Takes one step for each batch, also for an empty one. Raises Unsupported."""
        with self.guarded():
            for batch in batches:
                self.set_gradients(batch)
                optimizer.step()
                self._module.zero_grad()

    def set_gradients(self, batch: Iterator[UnitGroup]) -> None:
        """Sets ``.grad`` to (noise + sum of the clipped gradients) / expected batch size. Raises Unsupported."""
        parameters = self._gradients.parameters
        totals = self._gradients.zeros() if self.noise is None else self.noise.draw_for_step(parameters)
        for microbatch in batch:
            self._gradients.add(microbatch, totals)
        for parameter, total in zip(parameters, totals, strict=True):
            if self.noise is not None:
                self.noise.round_to_grid(total)
            # Dividing by the actual size would reveal how many units were sampled.
            parameter.grad = total.div_(self.batches.expected_size).to(parameter.dtype)

    @contextlib.contextmanager
    def guarded(self) -> Iterator[None]:
        """Raises Unsupported if anything but an optimizer's step changes the module in the block."""
        guard = ModuleGuard(self._module, self._trainable)
        with guard.attached(), torch.enable_grad():
            yield
        guard.check()
