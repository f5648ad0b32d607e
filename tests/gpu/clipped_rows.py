"""Records what DP-SGD adds to a step's sum for each example."""

import contextlib
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any
from unittest import mock

import torch

from umbel.frameworks.torch.dp_sgd import clipped_gradients
from umbel.frameworks.torch.dp_sgd.clipped_gradients import ClippedGradients
from umbel.frameworks.torch.dp_sgd.clipping import Clipping


@dataclass
class ClippedRows:
    """Each example's clipped gradient in the order of computation, and the number of rows in each call."""

    gradients: list[torch.Tensor] = field(default_factory=list)
    sizes: list[int] = field(default_factory=list)


@contextlib.contextmanager
def record_clipped_rows() -> Iterator[ClippedRows]:
    recorded, clippings, add_rows = ClippedRows(), [], ClippedGradients.add_rows

    def clip(*args: Any, **kwargs: Any) -> Clipping:
        clippings.append(Clipping(*args, **kwargs))
        return clippings[-1]

    def add(self: ClippedGradients, gradients: list[Any], count: int, totals: list[torch.Tensor]) -> None:
        whole = [it if torch.is_tensor(it) else it.output_gradients.mT @ it.inputs for it in gradients]
        rows = torch.cat([part.float().reshape(len(part), -1) for part in whole], 1)
        add_rows(self, gradients, count, totals)
        recorded.gradients += (clippings[-1].select(rows) * clippings[-1].scales.float()[:, None])[:count].cpu()
        recorded.sizes.append(len(rows))

    with mock.patch.object(clipped_gradients, "Clipping", clip), mock.patch.object(ClippedGradients, "add_rows", add):
        yield recorded
