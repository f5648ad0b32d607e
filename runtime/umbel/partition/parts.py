"""The result of every partitioner."""

from __future__ import annotations

import hashlib
import operator
from collections import deque
from collections.abc import Iterator

import numpy as np
from numpy.typing import ArrayLike

from umbel.partition import picture
from umbel.partition.inputs import PartitionError, Whole, numbered

recent_digests: deque[str] = deque(maxlen=8)  # this process's latest partitions, for a report


class Partition:
    """The rows of each part: ``partition[0]`` is an array of row numbers, for ``images[rows]`` or ``frame.iloc[rows]``.

    Each row is in exactly one part. ``sizes`` has the number of rows of each part.
    """

    def __init__(self, rows: Whole, sizes: Whole) -> None:
        """``rows``: all rows, part after part."""
        self._rows = rows
        self._ends = np.cumsum(sizes)
        self.sizes = sizes
        recent_digests.append(self.digest)

    def __len__(self) -> int:
        return len(self.sizes)

    def __getitem__(self, part: int) -> Whole:
        """Returns a copy, which the caller may shuffle."""
        index, count = operator.index(part), len(self)
        if not -count <= index < count:
            raise IndexError(f"there is no part {index}: the first of {count:,} parts is 0, the last one {count - 1}")
        end = self._ends[index]
        return self._rows[end - self.sizes[index] : end].copy()

    def __iter__(self) -> Iterator[Whole]:
        return (self[part] for part in range(len(self)))

    def __repr__(self) -> str:
        least, most = self.sizes.min(), self.sizes.max()
        return f"<Partition of {len(self._rows):,} rows into {len(self):,} parts with {least:,} to {most:,} rows>"

    @property
    def digest(self) -> str:
        """The SHA-256 of all parts, for a report. Clients with the same digest have split their data alike."""
        found = hashlib.sha256()
        for numbers in (self.sizes, self._rows):
            found.update(np.ascontiguousarray(numbers, "<i8").data)
        return found.hexdigest()

    def svg(self, labels: ArrayLike) -> str:
        """Draw a bar for each part, which shows how many rows of each label it has. Returns the text of an SVG file.

        ``labels``: the label of each row, or another column with few values. If there are many parts, only the first
        ones are shown.
        """
        numbers, names = numbered("labels", labels)
        if len(numbers) != len(self._rows):
            raise PartitionError(f"labels has {len(numbers):,} rows, but the partition is of {len(self._rows):,} rows")
        if len(names) > picture.MOST_LABELS:
            raise PartitionError(
                f"labels has {len(names):,} different values, and a picture can show {picture.MOST_LABELS}; "
                "group them first, for example with numpy.digitize"
            )
        shown = range(min(len(self), picture.MOST_PARTS))
        counts = [np.bincount(numbers[self[part]], minlength=len(names)).tolist() for part in shown]
        return picture.draw(counts, [str(name) for name in names], len(self))
