"""Takes a few cells from a line with thousands, without making a string of each.

For one column out of 2,000, the module `csv` takes four to five times as long, and pyarrow more than ten times.
"""

import bisect
from collections.abc import Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from umbel.tables.summary_rows import WATCHED

SEGMENT = 1 << 13  # bytes of a line that are split at a time
MASK = b"\xff"  # a byte that UTF-8 never uses


class UnsplitRow(Sequence[str]):
    """The cells of a line from `mask_quoted_delimiters`.

    The line is cut into segments that end at delimiters. A segment is split only when one of its cells is used.
    """

    def __init__(self, line: bytes, delimiter: str) -> None:
        self._bytes = line
        self._delimiter = delimiter.encode()
        is_delimiter = np.frombuffer(self._bytes, np.uint8) == ord(delimiter)
        self._starts = [0]  # each segment's first byte
        self._places = [0]  # and its first cell
        while (start := self._starts[-1]) <= len(self._bytes):
            end = self._bytes.find(self._delimiter, start + SEGMENT) + 1 or len(self._bytes) + 1
            self._places.append(self._places[-1] + int(np.count_nonzero(is_delimiter[start : end - 1])) + 1)
            self._starts.append(end)
        self._cells: dict[int, list[bytes]] = {}
        # The search for summary rows reads the first cells of every row.
        self._first = self._bytes[: self._starts[1]].split(self._delimiter, WATCHED)[:-1]

    def __len__(self) -> int:
        return self._places[-1]

    def __getitem__(self, index: Any) -> Any:
        place = range(len(self))[index]  # resolves a negative index or a slice, and raises IndexError
        if isinstance(place, range):
            return [self[each] for each in place]
        cell = (self._first[place] if place < len(self._first) else self._cell(place)).strip(b" \n")
        return (cell[1:-1].replace(b'""', b'"').replace(MASK, self._delimiter) if cell[:1] == b'"' else cell).decode()

    def _cell(self, place: int) -> bytes:
        if place == self._places[-1] - 1:
            return self._bytes[self._bytes.rfind(self._delimiter) + 1 :]
        at = bisect.bisect(self._places, place) - 1
        if at not in self._cells:
            self._cells[at] = self._bytes[self._starts[at] : self._starts[at + 1] - 1].split(self._delimiter)
        return self._cells[at][place - self._places[at]]


def mask_quoted_delimiters(line: bytes, delimiter: str) -> bytes | None:
    """Returns a line with `MASK` for each delimiter in quotes, or None unless all its quotes enclose whole cells."""
    first = line.find(b'"')
    if first < 0:
        return line
    # Only the span of the quotes is examined, with one byte on each side to see what adjoins them.
    start = max(first - 1, 0)
    end = min(line.rfind(b'"') + 2, len(line) - line.endswith(b"\n"))
    span = np.frombuffer(line, np.uint8)[start:end]
    is_quote = span == ord('"')
    is_delimiter = span == ord(delimiter)
    is_inside = _odd_so_far(is_quote)
    is_bare = ~(is_inside | is_quote | is_delimiter)
    if is_inside[-1] or (is_bare[1:] & is_quote[:-1]).any() or (is_bare[:-1] & is_quote[1:]).any():
        return None
    is_hidden = is_inside & is_delimiter
    if not is_hidden.any():
        return line
    span = span.copy()
    span[is_hidden] = ord(MASK)
    return line[:start] + span.tobytes() + line[end:]


def _odd_so_far(flags: NDArray[np.bool_]) -> NDArray[np.bool_]:
    """Returns `np.logical_xor.accumulate(flags)`, but takes 64 flags at a time.

    After the six shifts, each bit holds the parity of the bits up to it within its word. So the sign bit is the parity
    of the whole word, and the signed shift by 63 turns that into a mask that inverts all later words.
    """
    packed = np.packbits(flags, bitorder="little").tobytes()
    words = np.frombuffer(packed + bytes(-len(packed) % 8), "<i8").copy()
    for shift in (1, 2, 4, 8, 16, 32):
        words ^= words << shift
    words[1:] ^= np.bitwise_xor.accumulate(words[:-1] >> 63)
    return np.unpackbits(words.view(np.uint8), count=len(flags), bitorder="little").view(np.bool_)
