"""Sorts the texts of a private step into groups, whose shapes no other text can influence.

A text is padded to a length that follows from its own. A GPU selects its kernels by the shape of a batch, and kernels
round differently. In half precision, a text could thus move the others' gradients just by being sampled. So there each
group is filled with made-up rows to the size that the plan has for its length.
"""

from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Any

from torch import Tensor

from umbel.frameworks.torch.dp_sgd.clipped_gradients import ClippedGradients
from umbel.script.trainers.private_backbone import BatchedBackbone
from umbel.script.trainers.private_group import SEQUENCES, Group, Text

LABELS = ("labels", "shift_labels", "start_positions", "end_positions")


@dataclass(frozen=True)
class Grouping:
    """How a trainer's texts are computed together.

    Attributes:
        sizes: The size of a group for each padded length, in ascending order. A longer text is computed alone.
        is_filled: Whether every group has that size.
        autocast: Returns the context in which the trainer runs the model.
    """

    backbone: BatchedBackbone
    sizes: Mapping[int, int]
    is_filled: bool
    autocast: Callable[[], AbstractContextManager[Any]]

    def __str__(self) -> str:
        return f"texts of up to {max(self.sizes)} tokens are computed in groups of up to {max(self.sizes.values())}"

    def compute_groups(
        self,
        prepare: Callable[[Any], Text],
        loss: Callable[[Text], Tensor],
        examples: list[Any],
        alone: ClippedGradients,
    ) -> Iterator[tuple[list[Tensor], int]]:
        """Yields each parameter's per-example gradients for some of the examples, and the number of these.

        Args:
            prepare: Moves an example to the device.
            loss: Returns the loss of such an example.
            alone: Computes the examples that fit no group.
        """
        by_shape: dict[tuple[int, bool, bool], list[Text]] = {}
        for example in examples:
            if length := self._choose_length(example):
                key = (length, "attention_mask" in example, "token_type_ids" in example)
                by_shape.setdefault(key, []).append(prepare(example))
            else:
                yield alone.compute_single(example), 1
        for (length, *_), texts in by_shape.items():
            size = self.sizes[length]
            for start in range(0, len(texts), size):
                members = texts[start : start + size]
                rows = size if self.is_filled else len(members)
                # No variable keeps a group, whose memory the next one needs.
                yield self.make_group(members, length, rows).compute_gradients(loss, alone.parameters), len(members)

    def make_group(self, texts: list[Text], length: int, rows: int) -> Group:
        return Group(self.backbone, texts, length=length, rows=rows, autocast=self.autocast)

    def _choose_length(self, example: Any) -> int | None:
        """Returns the example's padded length, or None if it is too long or more than a text."""
        if not isinstance(example, Mapping) or "input_ids" not in example or not set(example) <= {*SEQUENCES, *LABELS}:
            return None
        ids = example["input_ids"]
        if not isinstance(ids, Tensor) or ids.dim() != 2 or len(ids) != 1 or not ids.numel():
            return None
        if any(getattr(example[name], "shape", None) != ids.shape for name in SEQUENCES if name in example):
            return None
        return next((length for length in self.sizes if ids.numel() <= length), None)
