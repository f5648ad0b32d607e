"""How a metric's cells are arranged in a masked vector.

Empty cells are sent too, to hide which ones exist. The silos agree on a *size* that has room for the keys of all of
them. Sizes double from ``min_size`` on, so that they tell little about a silo's rows.
"""

from collections.abc import Collection
from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

CLASSES = 1024

Integers = NDArray[np.int64]


@dataclass(frozen=True)
class MaskedLayout:
    """Either ``exact_numbers`` real numbers with the size 0, or a count for each key from −size to size − 1."""

    exact_numbers: int = 0
    min_size: int = 0
    max_size: int = 0

    def choose_size(self, keys: Collection[int]) -> int:
        """Returns the smallest size that has room for these keys."""
        return self.min_size and self.min_size << (self._extent(keys) // self.min_size).bit_length()

    def allows(self, size: int) -> bool:
        return self.min_size <= size <= self.max_size

    def count_cells(self, size: int) -> int:
        return 2 * size

    def to_indices(self, keys: Integers, size: int) -> Integers:
        return keys + size

    def to_keys(self, indices: Integers, size: int) -> Integers:
        return indices - size

    def _extent(self, keys: Collection[int]) -> int:
        return max(map(abs, keys), default=0)


class MatrixLayout(MaskedLayout):
    """A confusion matrix of size × size counts, whose keys are label × `CLASSES` + prediction."""

    def count_cells(self, size: int) -> int:
        return size**2

    def to_indices(self, keys: Integers, size: int) -> Integers:
        labels, predictions = divmod(keys, CLASSES)
        return labels * size + predictions

    def to_keys(self, indices: Integers, size: int) -> Integers:
        labels, predictions = divmod(indices, size)
        return labels * CLASSES + predictions

    def _extent(self, keys: Collection[int]) -> int:
        return max((max(divmod(key, CLASSES)) for key in keys), default=0)
