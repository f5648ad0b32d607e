"""Keeps the converted columns, so that a table is parsed once however often it is read.

A large table goes to a temporary file without a name, which ends with the process. Batches have a fixed number of
rows, so that the rounding of sums does not depend on the format of the file.
"""

import contextlib
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

Batch = dict[str, NDArray[np.float64]]
BATCH_ROWS = 1 << 15
IN_MEMORY = 1 << 25


class Store:
    """The converted columns of a table, in memory or in a temporary file."""

    def __init__(self, names: Sequence[str]) -> None:
        self._file = tempfile.SpooledTemporaryFile(IN_MEMORY)  # noqa: SIM115
        self._open = {name: np.empty(BATCH_ROWS) for name in names}
        self._filled = 0
        self._batches: list[dict[str, tuple[int, int, np.dtype[Any]]]] = []
        self.rows = 0

    def append(self, values: Mapping[str, NDArray[np.float64]], rows: int) -> None:
        start = 0
        while start < rows:
            count = min(rows - start, BATCH_ROWS - self._filled)
            for name, column in self._open.items():
                column[self._filled : self._filled + count] = values[name][start : start + count]
            start = start + count
            self._filled = self._filled + count
            if self._filled == BATCH_ROWS:
                self._write()
        self.rows += rows

    def finish(self) -> None:
        if self._filled:
            self._write()
        self._file.flush()
        self._open = {}

    def batches(self, names: Sequence[str]) -> Iterator[Batch]:
        for places in self._batches:
            yield {name: self._read(*places[name]) for name in names}

    def close(self) -> None:
        with contextlib.suppress(OSError):  # a full disk, which has been reported
            self._file.close()

    def _write(self) -> None:
        places = {}
        for name, column in self._open.items():
            stored = _narrowed(column[: self._filled])
            places[name] = (self._file.tell(), len(stored), stored.dtype)
            self._file.write(stored.data)
        self._batches.append(places)
        self._filled = 0

    def _read(self, offset: int, rows: int, dtype: np.dtype[Any]) -> NDArray[np.float64]:
        stored = np.empty(rows, dtype)
        self._file.seek(offset)
        self._file.readinto(stored.data)
        return stored.astype(np.float64, copy=False)


def _narrowed(values: NDArray[np.float64]) -> NDArray[Any]:
    with np.errstate(over="ignore"):
        narrow = values.astype(np.float32)
    return narrow if ((narrow == values) | np.isnan(values)).all() else values
