"""A silo's metrics as words, and their sum as what the server would have summed itself.

With its keys each silo lists the metrics that it has. A metric gets words only if ``minCohort`` silos would have it
after the worst dropout; otherwise its sum could be the value of one silo.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from fractions import Fraction

import numpy as np
from numpy.typing import NDArray

from umbel.aggregation import release
from umbel.aggregation.release import MetricTotal, Reducer
from umbel.aggregation.words import Words
from umbel.masking import exact
from umbel.masking.carries import LongNumbers
from umbel.sdk import pooled
from umbel.wire import umbel_pb2 as pb

COUNTED = (release.NOT_FINITE, release.UNDECLARED)
FEWEST_CLASSES, FEWEST_KEYS, MOST_KEYS = 16, 2**15, 2**17  # sizes are powers of two, so that they tell little

Integers = NDArray[np.int64]


def shapes_of(own: Reducer) -> list[pb.MetricShape]:
    """``own``: has the metrics of this silo alone."""
    found = ((name, kind, total.cells) for name, total in sorted(own.sums.items()) for kind in total.kinds)
    return [pb.MetricShape(name=name, kind=kind, size=_size(kind, cells)) for name, kind, cells in found]


def _size(kind: str, cells: Mapping[int, int]) -> int:
    if classes := pooled.classes_of(kind):
        return classes * pooled.PROBABILITY_KEYS
    if kind in pooled.CURVES:
        return max(FEWEST_KEYS, 1 << max(map(abs, cells)).bit_length())
    if pooled.BY_CLASS.fullmatch(kind):
        return max(FEWEST_CLASSES, 1 << max(max(divmod(key, pooled.CLASSES)) for key in cells).bit_length())
    return 0


@dataclass(frozen=True, slots=True)
class MetricSlot:
    """The words of one metric: members, examples, clipped values, and then its total or its cells."""

    name: str
    kind: str
    size: int

    @property
    def is_curve(self) -> bool:
        return self.kind in pooled.CURVES or bool(pooled.classes_of(self.kind))

    @property
    def exact_numbers(self) -> int:
        """How many of them follow the three counts."""
        return 0 if self.size else 4 if self.kind else 1

    @property
    def length(self) -> int:
        if self.is_curve:
            return 3 + 2 * self.size
        return 3 + exact.LIMBS * self.exact_numbers + self.size**2

    def encode(self, own: MetricTotal, into: Integers) -> None:
        into[:3] = own.members, own.examples, own.clipped
        if self.size:
            keys = np.array(list(own.cells))
            classes = keys // pooled.CLASSES * self.size + keys % pooled.CLASSES
            into[3 + (keys + self.size if self.is_curve else classes)] = list(own.cells.values())
        else:
            numbers = [Fraction(own.cells[key]) for key in range(4)] if self.kind else [own.total]
            into[3:] = [limb for number in numbers for limb in exact.limbs_of(number)]

    def decode(self, words: Integers, into: MetricTotal) -> None:
        into.members, into.examples, into.clipped = words[:3].tolist()
        into.kinds, rest = {self.kind}, words[3:]
        if self.size:
            (places,) = rest.nonzero()
            classes = places // self.size * pooled.CLASSES + places % self.size
            keys = places - self.size if self.is_curve else classes
            into.cells = Counter(dict(zip(keys.tolist(), rest[places].tolist(), strict=True)))
        elif self.kind:
            into.cells.update(dict(enumerate(map(exact.number_of, rest.reshape(4, -1).tolist()))))
        else:
            into.total = exact.number_of(rest.tolist())


class MetricWords:
    """The layout that follows from all silos' keys. ``names``: the job's metrics. ``withheld``: how many metrics get no
    words, by reason."""

    def __init__(self, keys: Mapping[str, pb.SiloKeys], names: list[str], threshold: int, min_cohort: int) -> None:
        self.withheld: Counter[str] = Counter()
        self.having: dict[str, frozenset[str]] = {}
        self._names = sorted(names)
        self._slots: list[MetricSlot] = []
        for name in self._names:
            shapes = {
                silo: shape
                for silo, of in keys.items()
                for shape in of.metrics
                if shape.name == name and _is_valid(shape)
            }
            kinds = {shape.kind for shape in shapes.values()}
            self.having[name] = frozenset(shapes)
            if len(kinds) > 1:
                self.withheld[release.INCONSISTENT] += 1
            elif len(shapes) - (len(keys) - threshold) >= min_cohort:
                self._slots.append(MetricSlot(name, kinds.pop(), max(shape.size for shape in shapes.values())))
            elif shapes:
                self.withheld[release.BELOW_MIN_COHORT] += 1
        self._head = 1 + len(COUNTED) + len(self._names)
        self.length = self._head + sum(slot.length for slot in self._slots)

    def long_numbers(self) -> list[LongNumbers]:
        runs, start = [], self._head
        for slot in self._slots:
            runs.append(exact.run_of(start + 3, slot.exact_numbers))
            start += slot.length
        return runs

    def _parts(self, words: Integers) -> Iterator[tuple[MetricSlot, Integers]]:
        start = self._head
        for slot in self._slots:
            yield slot, words[start : start + slot.length]
            start += slot.length

    def encode(self, own: Reducer) -> Words:
        words = np.zeros(self.length, np.int64)
        infinite = (own.sums[name].infinite for name in self._names)
        words[: self._head] = own.examples, *(own.dropped[reason] for reason in COUNTED), *infinite
        for slot, part in self._parts(words):
            if own.sums[slot.name].members:
                slot.encode(own.sums[slot.name], part)
        return words.view(np.uint64)

    def decode(self, total: Words, members: int, into: Reducer) -> bool:
        """False: honest silos cannot have sent this."""
        words = total.view(np.int64)
        into.members, (into.examples, *counts) = members, words[: self._head].tolist()
        into.dropped = self.withheld + Counter(dict(zip(COUNTED, counts, strict=False)))
        for name, infinite in zip(self._names, counts[len(COUNTED) :], strict=True):
            into.sums[name].infinite = infinite
        for slot, part in self._parts(words):
            if not 0 < part[0] <= min(members, part[1]) or (slot.size and (part.min() < 0 or not part[3:].any())):
                return False
            slot.decode(part, into.sums[slot.name])
        return all(pooled.is_possible(kind, total.cells) for total in into.sums.values() for kind in total.kinds)


def _is_valid(shape: pb.MetricShape) -> bool:
    if classes := pooled.classes_of(shape.kind):
        return shape.size == classes * pooled.PROBABILITY_KEYS
    if shape.kind in pooled.CURVES:
        return 0 < shape.size <= MOST_KEYS
    if pooled.BY_CLASS.fullmatch(shape.kind):
        return 0 < shape.size <= pooled.CLASSES
    return shape.kind in ("", *pooled.FOUR_NUMBERS) and not shape.size
