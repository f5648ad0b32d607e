"""Turns the norms of per-example gradients into the factors that clip them, without waiting for a GPU."""

import math
from collections.abc import Sequence

import torch
from torch import Tensor

from umbel.privacy.torch_noise import has_float64


def at_least_float32(tensor: Tensor) -> torch.dtype:
    return torch.promote_types(tensor.dtype, torch.float32)


def combine_norms(parts: Sequence[Tensor]) -> Tensor:
    """Returns each example's norm from the norms of its gradient's parts, on the device of the first part."""
    device = parts[0].device
    stacked = torch.stack([part.to(device) for part in parts])
    return stacked.to(torch.float64 if has_float64(device) else torch.float32).square().sum(0).sqrt()


class Clipping:
    """The factors min(1, clip / norm) of some gradients. A gradient that is not finite counts as zero.

    A CPU drops the rows that do not count. A GPU would have to wait to learn how many they are, so it gives them the
    factor 0, and replaces their values with finite ones.

    Args:
        count: The number of rows that belong to examples. The later rows only fill the batch.

    Attributes:
        scales: A factor for each row that `select` returns.
    """

    def __init__(self, norms: Tensor, clip: float, count: int, *, on_gpu: bool) -> None:
        self._kept: Tensor | None = None
        if math.isinf(clip):  # as in a plain loop, a gradient that is not finite spoils the step
            self._keeps_all = count >= len(norms)
            self._kept = torch.arange(min(count, len(norms)), device=norms.device)
            self.scales = torch.ones_like(norms[:count])
            return
        counted = norms < math.inf
        if count < len(norms):
            counted[count:] = False
        self.scales = (clip / norms).clamp(max=1)
        self._keeps_all = not on_gpu and bool(counted.all())  # selecting would copy the rows
        if on_gpu:
            self.scales = self.scales.where(counted, 0)
        elif not self._keeps_all:
            self._kept = counted
            self.scales = self.scales[counted]

    def select(self, rows: Tensor) -> Tensor:
        """Returns the rows to multiply by ``scales``."""
        if self._keeps_all:
            return rows
        return rows.nan_to_num(0, 0, 0) if self._kept is None else rows[self._kept.to(rows.device)]
