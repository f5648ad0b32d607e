"""A silo's metrics as words, and their sum as what the server would have summed itself.

A metric gets words only if ``minCohort`` silos would have it after the worst dropout; otherwise its sum could be the
value of one silo. `umbel.secure_aggregation.census` finds out how many have it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from fractions import Fraction

import numpy as np
from numpy.typing import NDArray

from umbel.aggregation import release
from umbel.aggregation.fixed_point import Words
from umbel.aggregation.release import MetricTotal, Reducer
from umbel.sdk import pooled
from umbel.secure_aggregation import census, exact
from umbel.secure_aggregation.carries import LongNumbers
from umbel.wire import umbel_pb2 as pb

COUNTED = (release.NOT_FINITE, release.UNDECLARED)

Integers = NDArray[np.int64]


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
        into.kinds = {self.kind}
        rest = words[3:]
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
    """The layout of one sum.

    ``names``: the job's metrics. ``entries``: every silo's masked entry in the census; None if the sum has none, so
    that ``keys`` list the metrics. ``withheld``: how many metrics get no words, by reason.
    """

    def __init__(
        self,
        keys: Mapping[str, pb.SiloKeys],
        names: list[str],
        threshold: int,
        min_cohort: int,
        entries: Collection[bytes] | None = None,
    ) -> None:
        self.withheld: Counter[str] = Counter()
        self._names = sorted(names)
        self._slots: list[MetricSlot] = []
        found = census.listed(keys) if entries is None else census.count(entries, names)
        for name, tally in ((name, found[name]) for name in self._names if name in found):
            if tally.kind is None:
                self.withheld[release.INCONSISTENT] += 1
            elif tally.silos - (len(keys) - threshold) >= min_cohort:
                self._slots.append(MetricSlot(name, tally.kind, tally.size))
            else:
                self.withheld[release.BELOW_MIN_COHORT] += 1
        self._head = 1 + len(COUNTED) + len(self._names)
        self.length = self._head + sum(slot.length for slot in self._slots)

    def long_numbers(self) -> list[LongNumbers]:
        runs = []
        start = self._head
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
        into.members = members
        (into.examples, *counts) = words[: self._head].tolist()
        into.dropped = self.withheld + Counter(dict(zip(COUNTED, counts, strict=False)))
        for name, infinite in zip(self._names, counts[len(COUNTED) :], strict=True):
            into.sums[name].infinite = infinite
        for slot, part in self._parts(words):
            if not 0 < part[0] <= min(members, part[1]) or (slot.size and (part.min() < 0 or not part[3:].any())):
                return False
            slot.decode(part, into.sums[slot.name])
        return all(pooled.is_possible(kind, total.cells) for total in into.sums.values() for kind in total.kinds)
