"""Finds out whether the declared loss means something else for one example than for a batch.

The mean of `cross_entropy` cancels the class weight of a single example, and a Cox loss has nothing to compare it with.
So the loss is called on a few rows together and on each of them alone, and the gradients are compared. This runs on a
copy of the module, and gives only remarks: under differential privacy, what a silo sends does not depend on it.
"""

import logging
import math
from collections.abc import Callable, Iterable
from copy import deepcopy
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn

from umbel.common.contracts import failure_codes
from umbel.frameworks.torch.dp_sgd.batches import indices_of
from umbel.frameworks.torch.dp_sgd.clipped_gradients import Loss, compute_gradients
from umbel.frameworks.torch.dp_sgd.repeatable import MEAN, RepeatableMode
from umbel.frameworks.torch.precision import HALF_DTYPES
from umbel.sdk.context import Context, seed_call
from umbel.sdk.reported_metrics import Remark

log = logging.getLogger("umbel.client")

BATCHES = 6  # at most; the first one in which any row has a gradient decides
ROWS = 4
TOLERANCE = 0.01  # relative to the norms of the examples' gradients

WEIGHTS_CANCEL = Remark("class weights cancel", "", failure_codes.CLASS_WEIGHTS_CANCEL, of_data=True)
COMPARES = Remark("loss compares examples", "", failure_codes.LOSS_COMPARES_EXAMPLES, of_data=True)
DIFFERS = Remark(
    "loss of a batch differs",
    "the loss of a batch is neither the mean nor the sum of its examples' losses, and `federate_loss` trains on single "
    'examples, so it learns something else than a loop over batches; use reduction="sum", or "none" and a fixed '
    "divisor, and no term that compares examples",
)


def compare_batch_and_example_losses(module: nn.Module, loss: Loss, loader: Any, ctx: Context) -> list[Remark]:
    """Returns at most one remark, and none if the loss cannot take a batch. Seeds the global generators again."""
    mode = _ClassWeightDetector()
    remarks = []

    def reseed() -> None:
        seed_call(ctx)

    try:
        trial = _Trial(module, loss, loader.collate_fn, mode, reseed)
        indices = indices_of(loader)
        size = min(ROWS, loader.batch_sampler.batch_size)
        rows = np.random.default_rng(ctx.round).choice(len(indices), min(len(indices), BATCHES * size), replace=False)
        for start in range(0, len(rows), size):
            remarks += trial.compare([loader.dataset[indices[row]] for row in rows[start : start + size].tolist()])
            if trial.has_seen_gradient:
                break
    except Exception as error:  # a failure here could depend on the data, so only the silo's log has it
        log.info("the loss of a batch was not compared with that of its examples (%s)", type(error).__name__)
    reseed()
    if mode.weights_cancel:
        return [WEIGHTS_CANCEL]
    return [DIFFERS] if DIFFERS in remarks else remarks[:1]


class _ClassWeightDetector(RepeatableMode):
    """A repeatable mode that refuses nothing. It sees class weights cancel even if the rows lack the rare class."""

    def __init__(self) -> None:
        super().__init__(0)
        self.weights_cancel = False

    def _check(self, name: str, arguments: dict[str, Any]) -> None:
        if name.startswith("nll_loss") and arguments["reduction"] == MEAN and arguments["target"].numel() == 1:
            self.weights_cancel |= arguments["weight"] is not None and len(arguments["weight"].unique()) > 1


class _Trial:
    """A copy of the module, on which each call of the loss gets the same random numbers."""

    def __init__(
        self,
        module: nn.Module,
        loss: Loss,
        collate: Callable[..., Any],
        mode: _ClassWeightDetector,
        reseed: Callable[[], None],
    ) -> None:
        # The copy shares the frozen parameters, as they may be large.
        frozen = {id(parameter): parameter for parameter in module.parameters() if not parameter.requires_grad}
        self._module = deepcopy(module, memo=frozen)
        self._parameters = [parameter for parameter in self._module.parameters() if parameter.requires_grad]
        for parameter in self._parameters:
            if parameter.dtype in HALF_DTYPES:
                parameter.data = parameter.data.float()
        self._loss = loss
        self._collate = collate
        self._mode = mode
        self._reseed = reseed
        self.has_seen_gradient = False

    def compare(self, items: list[Any]) -> list[Remark]:
        """Compares the summed per-example gradients with the batch's gradient, and returns a remark if they differ.

        A gradient that is not finite gives no remark, since every comparison with it is false.
        """
        sums = [torch.zeros_like(parameter) for parameter in self._parameters]
        norm_sum = 0.0
        for item in items:
            gradients = self._compute_gradients([item])
            norm_sum += _norm(gradients)
            for total, gradient in zip(sums, gradients, strict=True):
                total += gradient
        batch_gradients = self._compute_gradients(items)
        batch_norm = _norm(batch_gradients)
        self.has_seen_gradient = norm_sum + batch_norm > 0
        if norm_sum < 1e-4 * batch_norm:
            return [COMPARES]
        # The factor 1 fits a loss that is a sum, and the batch size one that is a mean.
        pairs = list(zip(sums, batch_gradients, strict=True))
        errors = (_norm(total.sub(gradient, alpha=factor) for total, gradient in pairs) for factor in (len(items), 1))
        return [DIFFERS] if all(error > TOLERANCE * norm_sum for error in errors) else []

    def _compute_gradients(self, items: list[Any]) -> list[Tensor]:
        self._reseed()
        batch = self._collate(items)
        with self._mode, torch.enable_grad():
            return compute_gradients(self._loss(self._module, batch).sum(), self._parameters)


def _norm(parts: Iterable[Tensor]) -> float:
    return math.sqrt(sum(float(part.norm()) ** 2 for part in parts))
