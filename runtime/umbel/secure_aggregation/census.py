"""The census that comes before a secure sum of metrics: how many silos have each metric, and of which kind and size.

The layout of that sum depends on these facts, and they depend on the rows: a silo without a rare patient has no metric
for such patients. So they are summed under masks too. Every silo adds up the masked entries itself, which keeps the
server from claiming that enough silos have a metric when only one has it.

A metric's kind is one of `umbel.sdk.metric_kinds`, such as "f1:macro", or "" for a plain mean. Its size bounds the
classes of its confusion matrix, or the keys of its histogram of scores. For each metric an entry has these words, all
zero if the silo lacks the metric:

    1                  the sum is the number of silos
    the kind's text    in pieces of 7 bytes, so that their sums do not overflow
    the kind's hash    the sum shows whether all silos have the same kind
    the size           a random word for each doubling of the smallest size, so the sum shows only the largest

Say that three silos have "f1:macro" with the sizes 16, 32 and 64. Their words for the size begin with (0, 0, 0),
(r, 0, 0) and (s, t, 0). Two words of the sum are not zero, so the largest size is 16 × 2². Since r, s and t are random,
the sum does not show how many silos have which size.

A gain of spec.results.compareWith is counted like a plain mean. For a metric that exceeds a size limit, the first word
is `TOO_LARGE_WORD` and the others are zero.
"""

import hashlib
import secrets
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass

import numpy as np

from umbel.aggregation.fixed_point import Words
from umbel.aggregation.release import Reducer
from umbel.sdk.metric_kinds.registry import get_layout
from umbel.sdk.pooled import TOO_LARGE
from umbel.wire import umbel_pb2 as pb

TOO_LARGE_WORD = 2**32
KIND_PIECES = 5
PIECE_BYTES = 7
DOUBLINGS = 6  # from the smallest confusion matrix to the largest
WORDS_PER_METRIC = 1 + KIND_PIECES + 1 + DOUBLINGS


@dataclass(frozen=True, slots=True)
class Tally:
    """The census of one metric: how many ``silos`` have it, its ``kind`` (None if they differ), and its largest
    ``size``."""

    silos: int
    kind: str | None
    size: int = 0


def describe_metrics(metrics: Reducer) -> list[pb.MetricShape]:
    """Returns the name, kind and size of each metric that has a value.

    Args:
        metrics: The metrics of this silo alone.
    """
    shapes = []
    for name, total in sorted(metrics.sums.items()):
        for kind in total.kinds:
            shapes.append(pb.MetricShape(name=name, kind=kind, size=get_layout(kind).choose_size(total.cells)))
    shapes += [pb.MetricShape(name=name, kind=TOO_LARGE) for name in sorted(metrics.unusable)]
    return shapes + [pb.MetricShape(name=name) for name in sorted(metrics.gains)]


def _is_valid_shape(kind: str, size: int) -> bool:
    try:
        return get_layout(kind).allows(size)
    except ValueError:
        return False


def _encode_kind(kind: str) -> list[int]:
    """Returns the words before those of the size: 1, the kind's text, and its hash."""
    text = kind.encode()
    pieces = [text[PIECE_BYTES * index :][:PIECE_BYTES] for index in range(KIND_PIECES)]
    pieces.append(hashlib.sha256(text).digest()[:8])
    return [1, *(int.from_bytes(piece, "little") for piece in pieces)]


def _encode_size(shape: pb.MetricShape) -> list[int]:
    bounds = [get_layout(shape.kind).min_size << doublings for doublings in range(DOUBLINGS)]
    return [secrets.randbits(64) * (shape.size > bound) for bound in bounds]


def encode_entry(shapes: Iterable[pb.MetricShape], names: Sequence[str]) -> Words:
    """Returns a silo's census entry, without masks.

    Args:
        names: The job's metrics.
    """
    rows = {name: [0] * WORDS_PER_METRIC for name in sorted(names)}
    for shape in shapes:
        if shape.kind == TOO_LARGE:
            rows[shape.name][0] = TOO_LARGE_WORD
        else:
            rows[shape.name] = _encode_kind(shape.kind) + _encode_size(shape)
    return np.array(list(rows.values()), np.uint64).ravel()


def entry_bytes(names: Collection[str]) -> int:
    return 8 * WORDS_PER_METRIC * len(names)


def add_entries(entries: Collection[bytes]) -> Words:
    """Adds the masked entries of all silos, so that the masks cancel."""
    total: Words = np.sum([np.frombuffer(entry, np.uint64) for entry in entries], axis=0, dtype=np.uint64)
    return total


def tally_entries(entries: Collection[bytes], names: Sequence[str]) -> dict[str, Tally]:
    """Returns the census of each metric that any silo has."""
    total = add_entries(entries)[: len(names) * WORDS_PER_METRIC]
    rows = zip(sorted(names), total.reshape(len(names), WORDS_PER_METRIC).tolist(), strict=True)
    return {name: _decode_tally(row, len(entries)) for name, row in rows if any(row)}


def _decode_tally(row: list[int], max_silos: int) -> Tally:
    """Reads the summed words of one metric."""
    silos = row[0]
    if 0 < silos // TOO_LARGE_WORD <= max_silos:
        return Tally(0, TOO_LARGE)
    if not 0 < silos <= max_silos:
        return Tally(0, None)
    # If all have the same kind, each word of the text is ``silos`` times that of one silo.
    text = b"".join((piece // silos).to_bytes(8, "little")[:PIECE_BYTES] for piece in row[1 : 1 + KIND_PIECES])
    kind = text.rstrip(b"\0").decode("ascii", "replace")
    doublings = sum(word != 0 for word in row[-DOUBLINGS:])
    try:
        size = get_layout(kind).min_size << doublings
    except ValueError:
        return Tally(silos, None)
    # The texts "f1:0" and "f1:2" add up to twice "f1:1", but their hashes do not.
    all_agree = row[:-DOUBLINGS] == [silos * word % 2**64 for word in _encode_kind(kind)]
    return Tally(silos, kind, size) if all_agree and _is_valid_shape(kind, size) else Tally(silos, None)
