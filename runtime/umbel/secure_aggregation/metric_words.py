"""Encodes a silo's metrics as 64-bit words, and decodes their sum into the `Reducer` that plain metrics would give.

The vector begins with a header: the silo's examples, how many values it has dropped for each of `DROP_REASONS`, and for
each of the job's metrics whether it was infinite. One `MetricSlot` for each metric follows.

A metric gets words only if ``minCohort`` silos would have it after the worst dropout; otherwise its sum could be the
value of one silo. `umbel.secure_aggregation.census` finds out how many have it.

The gains of spec.results.compareWith come last, each only if five silos have it. Reckoning with the worst dropout would
leave most small federations without any. Instead the silos refuse to unmask a sum with fewer than ``min_survivors``,
and the server then begins a new sum with those that are left.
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
from umbel.aggregation.gains import MAX_DIFFERENCE, GainTotal
from umbel.aggregation.release import MetricTotal, Reducer
from umbel.common.baselines import count_needed_silos, is_gain
from umbel.sdk import pooled
from umbel.secure_aggregation import census, exact
from umbel.secure_aggregation.carries import LongNumbers
from umbel.wire import umbel_pb2 as pb

DROP_REASONS = (release.NOT_FINITE, release.UNDECLARED)
SLOT_COUNTS = 3  # members, examples and clipped values
GAIN_COUNTS = 2  # silos and improvements; the difference and its square follow as exact numbers
GAIN_LENGTH = GAIN_COUNTS + 2 * exact.LIMBS

Integers = NDArray[np.int64]


@dataclass(frozen=True, slots=True)
class MetricSlot:
    """The words of one metric: members, examples, clipped values, and then a content that depends on its kind.

    A plain mean has one exact number, and the kinds in `pooled.FOUR_NUMBERS` have four. Their ``size`` is 0. A curve
    has a count for each key from −size to size − 1. A metric by class has a confusion matrix of size × size counts.
    """

    name: str
    kind: str
    size: int

    @property
    def is_curve(self) -> bool:
        return self.kind in pooled.CURVES or bool(pooled.classes_of(self.kind))

    @property
    def exact_numbers(self) -> int:
        """How many exact numbers the content has."""
        if self.size:
            return 0
        return 4 if self.kind else 1

    @property
    def length(self) -> int:
        if self.is_curve:
            return SLOT_COUNTS + 2 * self.size
        return SLOT_COUNTS + exact.LIMBS * self.exact_numbers + self.size**2

    def encode(self, metric: MetricTotal, out: Integers) -> None:
        out[:SLOT_COUNTS] = metric.members, metric.examples, metric.clipped
        if self.size:
            keys = np.array(list(metric.cells))
            out[SLOT_COUNTS + self._to_indices(keys)] = list(metric.cells.values())
        else:
            numbers = [Fraction(metric.cells[key]) for key in range(4)] if self.kind else [metric.total]
            out[SLOT_COUNTS:] = [limb for number in numbers for limb in exact.to_limbs(number)]

    def decode(self, words: Integers, out: MetricTotal) -> None:
        out.members, out.examples, out.clipped = words[:SLOT_COUNTS].tolist()
        out.kinds = {self.kind}
        content = words[SLOT_COUNTS:]
        if self.size:
            (indices,) = content.nonzero()
            out.cells = Counter(dict(zip(self._to_keys(indices).tolist(), content[indices].tolist(), strict=True)))
        elif self.kind:
            numbers = map(exact.from_limbs, content.reshape(4, -1).tolist())
            out.cells.update(dict(enumerate(numbers)))
        else:
            out.total = exact.from_limbs(content.tolist())

    def is_plausible(self, words: Integers, survivors: int) -> bool:
        """Whether these words can be the sum of so many honest silos."""
        members, examples, clipped = words[:SLOT_COUNTS]
        if not 0 < members <= min(survivors, examples) or not 0 <= clipped <= members:
            return False
        return not self.size or bool(words.min() >= 0 and words[SLOT_COUNTS:].any())

    def _to_indices(self, keys: Integers) -> Integers:
        """Returns where the cells with these keys lie in the content. Empty cells are sent too, to hide which exist."""
        if self.is_curve:
            return keys + self.size
        labels, predictions = divmod(keys, pooled.CLASSES)
        return labels * self.size + predictions

    def _to_keys(self, indices: Integers) -> Integers:
        if self.is_curve:
            return indices - self.size
        labels, predictions = divmod(indices, self.size)
        return labels * pooled.CLASSES + predictions


class MetricWords:
    """The layout of one sum of metrics. The server and each silo compute the same one from the census.

    ``names``: the job's metrics and gains. ``entries``: every silo's masked entry in the census; None if the sum has
    none, so that ``keys`` list the metrics. ``withheld``: how many metrics get no words, by reason.
    ``min_survivors``: with fewer, a gain might rest on too few silos.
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
        self._names = sorted(name for name in names if not is_gain(name))
        self._slots: list[MetricSlot] = []
        tallies = census.tally_unmasked_lists(keys) if entries is None else census.tally_entries(entries, names)
        # With 7 silos and a threshold of 5, two may drop out. A minCohort of 3 then needs 5 silos with the metric.
        max_dropouts = len(keys) - threshold
        for name in self._names:
            if name not in tallies:
                continue
            tally = tallies[name]
            if tally.kind is None:
                self.withheld[release.INCONSISTENT] += 1
            elif tally.silos - max_dropouts >= min_cohort:
                self._slots.append(MetricSlot(name, tally.kind, tally.size))
            else:
                self.withheld[release.BELOW_MIN_COHORT] += 1
        self._header_length = 1 + len(DROP_REASONS) + len(self._names)
        self._gains_start = self._header_length + sum(slot.length for slot in self._slots)
        needed = count_needed_silos(min_cohort)
        counts = {name: tallies[name].silos for name in sorted(names) if is_gain(name) and name in tallies}
        self._gains = [name for name, silos in counts.items() if silos >= needed]
        self._rare_gains = {name: GainTotal(silos) for name, silos in counts.items() if silos < needed}
        # Nobody knows which silos have a gain, so each dropout may be one of them.
        self.min_survivors = max((len(keys) - (counts[name] - needed) for name in self._gains), default=0)
        self.length = self._gains_start + GAIN_LENGTH * len(self._gains)

    def long_numbers(self) -> list[LongNumbers]:
        runs = []
        start = self._header_length
        for slot in self._slots:
            runs.append(exact.describe_run(start + SLOT_COUNTS, slot.exact_numbers))
            start += slot.length
        starts = range(self._gains_start, self.length, GAIN_LENGTH)
        return runs + [exact.describe_run(start + GAIN_COUNTS, 2) for start in starts]

    def _split_gains(self, words: Integers) -> Iterator[tuple[str, Integers]]:
        return zip(self._gains, words[self._gains_start :].reshape(-1, GAIN_LENGTH), strict=True)

    def _split_slots(self, words: Integers) -> Iterator[tuple[MetricSlot, Integers]]:
        start = self._header_length
        for slot in self._slots:
            yield slot, words[start : start + slot.length]
            start += slot.length

    def encode(self, metrics: Reducer) -> Words:
        """Returns the vector of one silo. The slot of a metric that it lacks stays zero."""
        words = np.zeros(self.length, np.int64)
        dropped = [metrics.dropped[reason] for reason in DROP_REASONS]
        infinite = [metrics.sums[name].infinite for name in self._names]
        words[: self._header_length] = [metrics.examples, *dropped, *infinite]
        for slot, slot_words in self._split_slots(words):
            if metrics.sums[slot.name].members:
                slot.encode(metrics.sums[slot.name], slot_words)
        for name, gain_words in self._split_gains(words):
            gain = metrics.gains.get(name, GainTotal())
            gain_words[:] = [gain.silos, gain.better, *exact.to_limbs(gain.differences), *exact.to_limbs(gain.squares)]
        return words.view(np.uint64)

    def decode(self, total: Words, members: int, out: Reducer) -> bool:
        """Fills ``out`` from the sum of ``members`` vectors. Returns False if honest silos cannot have sent it."""
        words = total.view(np.int64)
        out.members = members
        (out.examples, *counts) = words[: self._header_length].tolist()
        out.dropped = self.withheld + Counter(dict(zip(DROP_REASONS, counts, strict=False)))
        for name, infinite in zip(self._names, counts[len(DROP_REASONS) :], strict=True):
            out.sums[name].infinite = infinite
        for slot, slot_words in self._split_slots(words):
            if not slot.is_plausible(slot_words, members):
                return False
            slot.decode(slot_words, out.sums[slot.name])
        out.gains = dict(self._rare_gains)  # only their counts are known
        for name, gain_words in self._split_gains(words):
            silos, better = gain_words[:GAIN_COUNTS].tolist()
            differences, squares = map(exact.from_limbs, gain_words[GAIN_COUNTS:].reshape(2, -1).tolist())
            is_bounded = abs(differences) <= silos * MAX_DIFFERENCE and 0 <= squares <= silos * MAX_DIFFERENCE**2
            if not (0 <= better <= silos <= members and is_bounded):
                return False
            out.gains[name] = GainTotal(silos, better, differences, squares)
        return all(pooled.is_possible(kind, metric.cells) for metric in out.sums.values() for kind in metric.kinds)
