"""Joins the gradients of small parameters into flat tensors, so that one operator serves hundreds of them."""

from collections.abc import Sequence
from dataclasses import dataclass, field

import torch
from torch import Tensor

BUCKET_VALUES = 1 << 22  # joining copies, which pays only for small parameters


@dataclass(slots=True)
class Bucket:
    """Consecutive parameters whose gradients are summed in one flat tensor, in at least float32."""

    device: torch.device
    dtype: torch.dtype
    parameters: list[Tensor] = field(default_factory=list)
    size: int = 0

    @property
    def shape(self) -> tuple[int]:
        return (self.size,)

    def join(self, gradients: Sequence[Tensor]) -> Tensor:
        """Returns one row for each example, given each parameter's gradients with the examples in dimension 0."""
        rows = [gradient.reshape(len(gradient), -1) for gradient in gradients]
        return (rows[0] if len(rows) == 1 else torch.cat(rows, 1)).to(self.dtype)

    def split(self, flat: Tensor) -> list[Tensor]:
        """Returns a view with the shape of each parameter."""
        sizes = [parameter.numel() for parameter in self.parameters]
        parts = flat.split_with_sizes(sizes) if len(sizes) > 1 else [flat]
        return [part.view(parameter.shape) for part, parameter in zip(parts, self.parameters, strict=True)]


def make_buckets(parameters: Sequence[Tensor], *, joins: bool) -> list[Bucket]:
    """Keeps the parameters' order. Unless ``joins`` is set, each has a bucket of its own, as a large one has."""
    max_values = BUCKET_VALUES if joins else 0
    buckets: list[Bucket] = []
    for parameter in parameters:
        kind = (parameter.device, torch.promote_types(parameter.dtype, torch.float32))
        last = buckets[-1] if buckets else None
        if last is None or (last.device, last.dtype) != kind or last.size + parameter.numel() > max_values:
            buckets.append(Bucket(*kind))
        buckets[-1].parameters.append(parameter)
        buckets[-1].size += parameter.numel()
    return buckets


def split_all(buckets: Sequence[Bucket], flats: Sequence[Tensor]) -> list[Tensor]:
    """Returns a view for each parameter, given a flat tensor for each bucket."""
    return [part for bucket, flat in zip(buckets, flats, strict=True) for part in bucket.split(flat)]
