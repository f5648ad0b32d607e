"""Counts and sums by person, in a silo.

One patient with twelve visits must not pass for a group of twelve. If the site names the column that identifies a
person, every batch has the persons' numbers under the key `PERSON`. Otherwise each row is taken for one person.
"""

import math
from collections.abc import Iterable, Iterator
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from numpy.typing import NDArray

from umbel.analytics.rows import Batch, Floats
from umbel.analytics.suppression import Counts
from umbel.sdk.questions import QuestionContext
from umbel.tables.person_numbers import PERSON
from umbel.tables.table import table_of

# The first axis of `Headcount.counts`.
ROWS = 0
PERSONS = 1
MAX_BITS = 2048  # for each person. A larger array is mostly empty, so only the cells that occur are kept


class Headcount:
    """The rows and the persons in each cell of an array. A person counts once in every cell with one of their rows."""

    def __init__(self, *shape: int) -> None:
        self._shape = shape
        self._size = math.prod(shape)
        self._rows = np.zeros(self._size, np.int64)
        self._pairs: list[pa.Array] = []  # of a person and a cell, as one number
        self._bits = np.zeros((0, math.ceil(self._size / 8)), np.uint8)  # or one for each person and cell

    def add(self, batch: Batch, *cell: Any, where: Any = True) -> None:
        """Counts the rows that ``where`` marks. ``cell`` has an index for each axis: one for all rows, or one each."""
        chosen = np.broadcast_to(where, len(next(iter(batch.values()))))
        cells = np.zeros(np.count_nonzero(chosen), np.int64)
        # The indices of all axes become one index into the flat array.
        for index, length in zip(cell, self._shape, strict=True):
            cells = cells * length + (index[chosen].astype(np.int64) if np.ndim(index) else index)
        np.add.at(self._rows, cells, 1)
        if PERSON in batch and len(cells):
            self._record_persons(batch[PERSON][chosen].astype(np.int64), cells)

    def _record_persons(self, persons: NDArray[np.int64], cells: NDArray[np.int64]) -> None:
        if self._size > MAX_BITS:
            self._pairs.append(pc.unique(pa.array(persons * self._size + cells)))
            return
        capacity, width = self._bits.shape
        needed = int(persons.max()) + 1
        if needed > capacity:  # at least doubled, so that it is seldom copied
            self._bits = np.concatenate([self._bits, np.zeros((max(needed - capacity, capacity), width), np.uint8)])
        # Cell c is bit c % 8 of byte c // 8 in its person's line.
        np.bitwise_or.at(self._bits.reshape(-1), persons * width + (cells >> 3), (1 << (cells & 7)).astype(np.uint8))

    def add_with_margins(self, batch: Batch, row: Any, column: Any) -> None:
        """Counts in a table whose last row and column are its margins, which for persons are no sums of its cells."""
        for row_or_margin in row, self._shape[0] - 1:
            for column_or_margin in column, self._shape[1] - 1:
                self.add(batch, row_or_margin, column_or_margin)

    @property
    def counts(self) -> Counts:
        """The rows of each cell, and then its persons."""
        persons = self._rows  # unless the batches have identified any
        if self._pairs:
            pairs = pc.unique(pa.chunked_array(self._pairs)).to_numpy()
            persons = np.bincount(pairs % self._size, minlength=self._size)
        elif len(self._bits):
            by_bit = [np.count_nonzero(self._bits & (1 << bit), axis=0) for bit in range(8)]
            persons = np.stack(by_bit, axis=1).reshape(-1)[: self._size].astype(np.int64)
        return np.stack([self._rows, persons]).reshape(2, *self._shape)


def sum_by_person(ctx: QuestionContext, parts: Iterable[tuple[Batch, Floats]]) -> Iterator[Floats]:
    """Takes matrices with a column for each row of their batch, and yields matrices with each person's sum of these."""
    sums: NDArray[np.float64] | None = None
    for batch, matrix in parts:
        if PERSON not in batch:
            yield matrix
            continue
        sums = np.zeros((len(matrix), table_of(ctx).persons)) if sums is None else sums
        persons = batch[PERSON].astype(np.intp)
        for total, line in zip(sums, matrix, strict=True):
            np.add.at(total, persons, line)
    if sums is not None:
        yield sums
