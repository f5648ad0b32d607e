"""The census that comes before a secure sum of metrics: how many silos have each metric, and of which kind and size.

The layout of that sum depends on these facts, and they depend on the rows: a silo without a rare patient has no metric
for such patients. So they are summed under masks too. Every silo adds up the masked entries itself, which keeps the
server from claiming that enough silos have a metric when only one has it.

For each metric an entry has these words, all zero if the silo lacks the metric:

    1                  the sum is the number of silos
    the kind's text    in pieces of 7 bytes, so that their sums do not overflow
    the kind's hash    the sum shows whether all silos have the same kind
    the size           a random word for each doubling of the smallest size, so the sum shows only the largest
"""

from __future__ import annotations

import hashlib
import secrets
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass

import numpy as np

from umbel.aggregation.fixed_point import Words
from umbel.aggregation.release import Reducer
from umbel.sdk import pooled
from umbel.wire import umbel_pb2 as pb

# Sizes are powers of two, so that they tell little.
FEWEST_CLASSES = 16
FEWEST_KEYS = 2**15
MOST_KEYS = 2**17
PIECES = 5
PIECE_BYTES = 7
DOUBLINGS = 6  # from FEWEST_CLASSES to pooled.CLASSES
WORDS = 1 + PIECES + 1 + DOUBLINGS  # for one metric


@dataclass(frozen=True, slots=True)
class Tally:
    """What the silos have of one metric. ``kind``: None if they differ in it. ``size``: the largest."""

    silos: int
    kind: str | None
    size: int = 0


def shapes_of(own: Reducer) -> list[pb.MetricShape]:
    """``own``: has the metrics of this silo alone."""
    found = ((name, kind, total.cells) for name, total in sorted(own.sums.items()) for kind in total.kinds)
    return [pb.MetricShape(name=name, kind=kind, size=_size(kind, cells)) for name, kind, cells in found]


def _smallest(kind: str) -> int:
    if kind in pooled.CURVES:
        return FEWEST_KEYS
    return FEWEST_CLASSES if pooled.BY_CLASS.fullmatch(kind) else pooled.classes_of(kind) * pooled.PROBABILITY_KEYS


def _size(kind: str, cells: Mapping[int, int]) -> int:
    if kind in pooled.CURVES:
        return max(FEWEST_KEYS, 1 << max(map(abs, cells)).bit_length())
    if pooled.BY_CLASS.fullmatch(kind):
        return max(FEWEST_CLASSES, 1 << max(max(divmod(key, pooled.CLASSES)) for key in cells).bit_length())
    return _smallest(kind)


def _is_valid(kind: str, size: int) -> bool:
    if pooled.classes_of(kind):
        return size == _smallest(kind)
    if kind in pooled.CURVES:
        return 0 < size <= MOST_KEYS
    if pooled.BY_CLASS.fullmatch(kind):
        return 0 < size <= pooled.CLASSES
    return kind in ("", *pooled.FOUR_NUMBERS) and not size


def _words_of(kind: str) -> list[int]:
    text = kind.encode()
    pieces = [text[PIECE_BYTES * place :][:PIECE_BYTES] for place in range(PIECES)]
    return [1, *(int.from_bytes(part, "little") for part in (*pieces, hashlib.sha256(text).digest()[:8]))]


def entry_of(shapes: Iterable[pb.MetricShape], names: Sequence[str]) -> Words:
    """Returns a silo's entry, without masks. ``names``: the job's metrics."""
    rows = {name: [0] * WORDS for name in sorted(names)}
    for shape in shapes:
        doubled = (shape.size > _smallest(shape.kind) << times for times in range(DOUBLINGS))
        rows[shape.name] = [*_words_of(shape.kind), *(secrets.randbits(64) * it for it in doubled)]
    return np.array(list(rows.values()), np.uint64).ravel()


def entry_bytes(names: Collection[str]) -> int:
    return 8 * WORDS * len(names)


def count(entries: Collection[bytes], names: Sequence[str]) -> dict[str, Tally]:
    """Adds the masked entries of all silos. Returns the metrics that any of them has."""
    total = np.sum([np.frombuffer(entry, np.uint64) for entry in entries], axis=0, dtype=np.uint64)
    rows = zip(sorted(names), total.reshape(len(names), WORDS).tolist(), strict=True)
    return {name: _tally(row, len(entries)) for name, row in rows if any(row)}


def _tally(row: list[int], most: int) -> Tally:
    silos = row[0]
    if not 0 < silos <= most:
        return Tally(0, None)
    text = b"".join((piece // silos).to_bytes(8, "little")[:PIECE_BYTES] for piece in row[1 : 1 + PIECES])
    kind = text.rstrip(b"\0").decode("ascii", "replace")
    size = _smallest(kind) << sum(map(bool, row[-DOUBLINGS:]))
    agreed = row[:-DOUBLINGS] == [silos * word % 2**64 for word in _words_of(kind)]
    return Tally(silos, kind, size) if agreed and _is_valid(kind, size) else Tally(silos, None)


def listed(keys: Mapping[str, pb.SiloKeys]) -> dict[str, Tally]:
    """Returns the same facts for a sum without a census, in which each silo lists its metrics with its keys."""
    by_name: dict[str, dict[str, pb.MetricShape]] = {}
    for silo, of in keys.items():
        for shape in of.metrics:
            if _is_valid(shape.kind, shape.size):
                by_name.setdefault(shape.name, {})[silo] = shape
    found = {}
    for name, shapes in by_name.items():
        kinds = {shape.kind for shape in shapes.values()}
        size = max(shape.size for shape in shapes.values())
        found[name] = Tally(len(shapes), kinds.pop() if len(kinds) == 1 else None, size)
    return found
