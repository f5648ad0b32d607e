"""One round of DP-SGD."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import Any

import torch
from torch import Tensor, nn

from umbel.sdk.adapters.torch_dp import refusals
from umbel.sdk.adapters.torch_dp.batches import PoissonBatches
from umbel.sdk.adapters.torch_dp.gradients import Backward, ByExample
from umbel.sdk.adapters.torch_dp.guard import Guard
from umbel.sdk.adapters.torch_dp.noise import Draws, needed_noise
from umbel.sdk.adapters.torch_dp.refusals import refusal
from umbel.sdk.context import Context
from umbel.sdk.dp_sgd import DpSgd
from umbel.sdk.loaders import length_of, passes_of


class PrivateTraining:
    """``epochs``, ``steps``: the length of the round. ``is_mean``: whether the script's loss is a mean over the
    examples, or else their sum. Each batch is one step, whether or not the optimiser takes one."""

    def __init__(
        self, ctx: Context, terms: DpSgd, loader: Any, length: tuple[float, int | None], is_mean: bool
    ) -> None:
        self._terms, self._is_mean, self._progress = terms, is_mean, ctx._progress
        self._draws = Draws.of(ctx, terms.secret)
        self.batches = PoissonBatches(loader, self._draws.uniform)
        self._planned = sum(length_of(part) or 0 for part in passes_of(self.batches, *length, ctx.round))
        self._noise = needed_noise(self.batches.rate, max(1, self._planned), terms)
        self._done = 0
        self._parameters: list[Tensor] = []

    def __str__(self) -> str:
        return (
            f"DP-SGD: sampling rate {self.batches.rate:.3g} (batches of about {self.batches.expected_size}), "
            f"{self._planned} step{'s' * (self._planned != 1)} a round, noise multiplier {self._noise:.3g}, "
            f"clip {self._terms.clip:g}"
        )

    @contextlib.contextmanager
    def epoch(self, module: nn.Module) -> Iterator[None]:
        """Makes one call of `train` private. Raises Unsupported."""
        guard = Guard(module)
        self._parameters = [parameter for parameter in module.parameters() if parameter.requires_grad]
        with ByExample(module, self.batches, self._add_gradient).attached(), guard.attached():
            yield
        guard.check()

    def finish(self) -> None:
        """Vouches for the round. Raises Unsupported."""
        if self._done != self._planned and not self._progress.stopped:
            raise refusal(refusals.FEWER_STEPS, f"{self._done} of {self._planned}")
        self._terms.noise_multiplier = self._noise

    def _add_gradient(self, backward: Backward) -> None:
        """Every trained parameter gets noise, since the data may decide which ones a batch uses."""
        if self._done == self._planned:
            raise refusal(refusals.MORE_STEPS, self._planned)
        self._done += 1
        clip, rows = self._terms.clip, backward.batch.rows
        undo_mean = rows if self._is_mean else 1
        norms = backward.norms() * undo_mean
        counted = torch.isfinite(norms) & (torch.arange(rows) < backward.batch.examples)
        factors = (undo_mean * (clip / norms).clamp(max=1))[counted]
        for parameter in (parameter for parameter in self._parameters if parameter.requires_grad):
            kind = torch.promote_types(parameter.dtype, torch.float32)
            noise = torch.from_numpy(self._draws.normal(parameter.numel())).mul_(self._noise * clip)
            total = noise.to(kind).to(parameter.device).view(parameter.shape)
            if (gradients := backward.by_example.get(parameter)) is not None:
                gradients = gradients if counted.all() else gradients[counted.to(gradients.device)]
                total += torch.tensordot(factors.to(total), gradients.to(kind), dims=1)
            if parameter.grad is None:
                parameter.grad = torch.zeros_like(parameter)
            parameter.grad += total / self.batches.expected_size if self._is_mean else total
