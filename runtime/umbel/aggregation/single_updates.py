"""Keeps the updates of a round until it closes, and then overwrites them.

Robust strategies, such as the median and Krum, need each update and not only their sum.
"""

from abc import abstractmethod
from collections.abc import Iterator

import numpy as np
import xxhash
from numpy.typing import NDArray

from umbel.aggregation.accumulator import BLOCK
from umbel.aggregation.strategy import Floats, Strategy
from umbel.tensors.layout import Layout

Bytes = NDArray[np.uint8]


class SingleUpdateStrategy(Strategy):
    """A strategy that combines the updates itself. Its `step` gets the result in place of their mean."""

    def select(self, updates: SingleUpdates) -> list[int]:
        """Returns the indices of the updates that `combine` gets."""
        return list(range(updates.members))

    def outliers(self) -> int:
        """Returns how many updates may have faulty buffers, for a strategy whose `select` does not look at buffers.

        With 1, and the values 2, 3, 5 and 900 from four silos, the combined buffer is clipped to the range from 3 to 5.
        """
        return 0

    @abstractmethod
    def combine(self, values: Floats) -> Floats:
        """Combines the selected updates into one value for each component.

        Args:
            values: A block of components, with one row for each selected update.
        """


class RebasingStrategy(SingleUpdateStrategy):
    """A strategy that moves the model towards each client's own model, however old the version that it started from.

    The server keeps the earlier versions of all weights for it, and calls `rebased` for each stale update.
    """

    @abstractmethod
    def rebased(self, update: Floats, behind: Floats | float, staleness: int) -> Floats:
        """Returns a stale update as a change of the newest model.

        Args:
            update: The client's trained model minus the model that the client received.
            behind: The model that the client received minus the newest model.
        """


class SingleUpdates:
    """A store of the round's updates, which replaces an `Accumulator`. All updates have the same weight.

    Attributes:
        clipped: How many values of the buffers were clipped because of `SingleUpdateStrategy.outliers`.
    """

    def __init__(self, layout: Layout, strategy: SingleUpdateStrategy) -> None:
        self.layout = layout
        self._strategy = strategy
        self._batches: list[Bytes] = []  # with one row for each update
        self._scales: list[float] = []
        self._selected: list[int] | None = None
        self.clipped = 0

    @property
    def members(self) -> int:
        return len(self._scales)

    @property
    def weight(self) -> float:
        return float(self.members)

    def reset(self, *, weight_bound: float, trained_bound: float, fine: bool = False) -> None:
        self.clear()

    def clear(self) -> None:
        for updates in self._batches:
            updates[:] = 0
        self._batches = []
        self._scales = []
        self._selected = None
        self.clipped = 0

    def fold(self, update: Bytes, weight: float, scale: float = 1.0, *, wipe: bool = False) -> None:
        self.fold_rows(update[np.newaxis], np.array([weight]), np.array([scale]))
        if wipe:
            update[:] = 0

    def fold_rows(self, updates: Bytes, weights: Floats, scales: Floats) -> None:
        batch = self.layout.rows(len(updates))
        batch[:] = updates
        self._batches.append(batch)
        self._scales += scales.tolist()

    def mean(self, index: int, start: int, stop: int) -> Floats:
        """Returns what the strategy combines for the components ``start:stop`` of the region ``index``."""
        if self._selected is None:
            self._selected = self._strategy.select(self)
        all_values = self._read_block(index, start, stop)
        values = all_values[self._selected]
        combined = self._strategy.combine(values)
        if self.layout.regions[index].trained:
            return combined
        combined = np.clip(combined, values.min(axis=0), values.max(axis=0))  # rounding may leave this range
        # At least one value has to remain between the outliers at both ends.
        outliers = min(self._strategy.outliers(), (self.members - 1) // 2)
        if not outliers:
            return np.asarray(combined)
        all_values.sort(axis=0)
        clipped = np.clip(combined, all_values[outliers], all_values[-1 - outliers])
        self.clipped += int(np.count_nonzero(clipped != combined))
        return np.asarray(clipped)

    def trained_blocks(self) -> Iterator[Floats]:
        for index, region in enumerate(self.layout.regions):
            if region.trained:
                for start in range(0, region.count, BLOCK):
                    yield self._read_block(index, start, min(start + BLOCK, region.count))

    def digests(self) -> list[bytes]:
        """Returns a key for each update that does not depend on the order of arrival."""
        return [xxhash.xxh3_128(row).digest() for updates in self._batches for row in updates]

    def _read_block(self, index: int, start: int, stop: int) -> Floats:
        """Returns a copy with one row for each update, in which trained components are scaled."""
        region = self.layout.regions[index]
        values = np.concatenate([region.of_rows(batch)[:, start:stop].astype(np.float64) for batch in self._batches])
        return values * np.array(self._scales)[:, np.newaxis] if region.trained else values
