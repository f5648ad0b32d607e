"""The result of every partitioner."""

import hashlib
import operator
from collections import deque
from collections.abc import Iterator
from typing import Any

import numpy as np
from numpy.typing import ArrayLike, NDArray

from umbel.partition import picture
from umbel.partition.inputs import PartitionError, Whole, numbered, whole

recent_digests: deque[str] = deque(maxlen=8)  # this process's latest partitions, for a report


class Partition:
    """A split of a dataset's rows into parts. Each row is in exactly one part.

    ``partition[0]`` is an array with the row numbers of the first part, for ``images[rows]`` or ``frame.iloc[rows]``.

    Args:
        rows: All row numbers, part after part.
        sizes: The number of rows in each part. It is also an attribute.

    Example:
        >>> ages = np.array([31, 58, 44, 70])
        >>> partition = umbel.partition.natural_key(["north", "south", "north", "south"])
        >>> len(partition), ages[partition[1]].tolist()
        (2, [58, 70])
    """

    def __init__(self, rows: Whole, sizes: Whole) -> None:
        self._rows = rows
        self._ends = np.cumsum(sizes)
        self.sizes = sizes
        recent_digests.append(self.digest)

    def __len__(self) -> int:
        return len(self.sizes)

    def __getitem__(self, part: int) -> Whole:
        """Returns a copy, which the caller may shuffle."""
        index = operator.index(part)
        count = len(self)
        if not -count <= index < count:
            raise IndexError(f"part {index} is out of range: the {count:,} parts are numbered 0 to {count - 1}")
        end = self._ends[index]
        return self._rows[end - self.sizes[index] : end].copy()

    def __iter__(self) -> Iterator[Whole]:
        return (self[part] for part in range(len(self)))

    def __repr__(self) -> str:
        least = self.sizes.min()
        most = self.sizes.max()
        return f"<Partition of {len(self._rows):,} rows into {len(self):,} parts with {least:,} to {most:,} rows>"

    @property
    def digest(self) -> str:
        """The SHA-256 of all parts, for a report. Clients with the same digest have split their data alike."""
        hasher = hashlib.sha256()
        for numbers in (self.sizes, self._rows):
            hasher.update(np.ascontiguousarray(numbers, "<i8").data)
        return hasher.hexdigest()

    def matching(self, labels: ArrayLike, test_labels: ArrayLike, *, seed: int = 0) -> Partition:
        """Splits a test set like this partition. A part gets the same share of each label there as it has here, to
        within one row. A small part may get no rows.

        Args:
            labels: The label of each row of this partition. After `natural_key`, give the keys.
            test_labels: The label or key of each row of the test set.
            seed: The seed of the random choices.
        """
        numbers, names = self._numbered(labels)
        tested = _numbered_like(names, test_labels)
        draw = np.random.RandomState(whole("seed", seed, least=0, most=2**32 - 1))
        here = np.bincount(numbers)
        there = np.bincount(tested, minlength=len(names))
        by_label = np.arange(len(self)).repeat(self.sizes)[np.argsort(numbers[self._rows], kind="stable")]
        rows = draw.permutation(len(tested))
        rows = rows[np.argsort(tested[rows], kind="stable")]
        # Systematic sampling: a label's test rows are spread evenly over its rows here, from a random start.
        label = tested[rows]
        start = draw.randint(here, dtype=np.int64)
        place = np.arange(len(rows)) - (np.cumsum(there) - there)[label]
        owners = by_label[(np.cumsum(here) - here)[label] + (place * here[label] + start[label]) // there[label]]
        order = draw.permutation(len(rows))
        order = order[np.argsort(owners[order], kind="stable")]
        return Partition(rows[order], np.bincount(owners, minlength=len(self)))

    def _numbered(self, labels: ArrayLike) -> tuple[Whole, NDArray[Any]]:
        numbers, names = numbered("labels", labels)
        if len(numbers) != len(self._rows):
            raise PartitionError(f"labels has {len(numbers):,} rows, but the partition has {len(self._rows):,} rows")
        return numbers, names

    def svg(self, labels: ArrayLike) -> str:
        """Returns the text of an SVG picture with a bar for each part, which shows how many rows of each label it has.

        If there are many parts, only the first ones are shown.

        Args:
            labels: The label of each row, or another column with few values.
        """
        numbers, names = self._numbered(labels)
        if len(names) > picture.MOST_LABELS:
            raise PartitionError(
                f"labels has {len(names):,} different values, and a picture can show {picture.MOST_LABELS}; "
                "group them first, for example with numpy.digitize"
            )
        shown = range(min(len(self), picture.MOST_PARTS))
        counts = [np.bincount(numbers[self[part]], minlength=len(names)).tolist() for part in shown]
        return picture.draw(counts, [str(name) for name in names], len(self))


def _numbered_like(names: NDArray[Any], test_labels: ArrayLike) -> Whole:
    """Returns the place in ``names`` of each row's label."""
    numbers, own = numbered("test_labels", test_labels)
    places = {name: place for place, name in enumerate(names.tolist())}
    for name in own.tolist():
        if name not in places:
            raise PartitionError(f"test_labels has {name!r}, which is not in labels; remove its rows")
    return np.array([places[name] for name in own.tolist()], np.int64)[numbers]
