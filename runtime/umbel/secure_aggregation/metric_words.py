"""Encodes a silo's metrics as 64-bit words, and decodes their sum into the `Reducer` that plain metrics would give.

The vector begins with a header: the silo's examples, how many values it has dropped for each of `DROP_REASONS`, and for
each of the job's metrics whether it was infinite. One `MetricSlot` for each metric follows. In an evaluation job, each
row of subgroups then gets a slot for each of its metrics.

A metric gets words only if ``minCohort`` silos would have it after the worst dropout; otherwise its sum could be the
value of one silo. `umbel.secure_aggregation.census` finds out how many have it.

The gains of spec.results.compareWith come last, each only if five silos have it. Assuming the worst dropout would
leave most small federations without any. Instead the silos refuse to unmask a sum with fewer than ``min_survivors``,
and the server then begins a new sum with those that are left.
"""

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from fractions import Fraction

import numpy as np

from umbel.aggregation import release
from umbel.aggregation.fixed_point import Words
from umbel.aggregation.gains import MAX_DIFFERENCE, GainTotal
from umbel.aggregation.metric_total import MetricTotal
from umbel.aggregation.release import Reducer
from umbel.aggregation.subgroup_rows import RowPlan, plan_rows
from umbel.common.contracts.gain_baselines import count_needed_silos, is_gain
from umbel.sdk.metric_kinds.layouts import Integers
from umbel.sdk.metric_kinds.registry import find_kind, get_layout
from umbel.sdk.pooled import MEAN, TOO_LARGE
from umbel.secure_aggregation import census, exact
from umbel.secure_aggregation.carries import LongNumbers
from umbel.secure_aggregation.evaluation_census import EvaluationCensus

DROP_REASONS = (release.NOT_FINITE, release.UNDECLARED)
SLOT_COUNTS = 3  # members, examples and clipped values
GAIN_COUNTS = 2  # silos and improvements; the difference and its square follow as exact numbers
GAIN_LENGTH = GAIN_COUNTS + 2 * exact.LIMBS


@dataclass(frozen=True, slots=True)
class MetricSlot:
    """The words of one metric: members, examples, clipped values, and then its cells in the layout of its kind.

    Attributes:
        has_squares: Whether the sum of squares for its interval follows, as one more exact number.
        variable: If the slot holds a row of subgroups, the variable of its ``levels``.
    """

    name: str
    kind: str
    size: int
    has_squares: bool = False
    variable: str = ""
    levels: Sequence[str] = ()

    @property
    def exact_numbers(self) -> int:
        return get_layout(self.kind).exact_numbers + self.has_squares

    @property
    def length(self) -> int:
        return SLOT_COUNTS + exact.LIMBS * self.exact_numbers + get_layout(self.kind).count_cells(self.size)

    def encode(self, metric: MetricTotal, out: Integers) -> None:
        """Writes one silo's words. They stay zero if it lacks the metric, or this row."""
        if self.levels:
            metric = metric.merge_levels(self.variable, self.levels)
        if not metric.members:
            return
        layout = get_layout(self.kind)
        out[:SLOT_COUNTS] = metric.members, metric.examples, metric.clipped
        if self.size:
            out[SLOT_COUNTS + layout.to_indices(np.array(list(metric.cells)), self.size)] = list(metric.cells.values())
            return
        numbers = [Fraction(metric.cells[key]) for key in range(layout.exact_numbers)] if self.kind else [metric.total]
        if self.has_squares:
            numbers.append(metric.squares or Fraction())
        out[SLOT_COUNTS:] = [limb for number in numbers for limb in exact.to_limbs(number)]

    def decode(self, words: Integers, out: MetricTotal) -> bool:
        """Reads the summed words into the metric's total, and returns whether data can give them."""
        if self.levels:
            out = out.levels.setdefault((self.variable, self.levels[0]), MetricTotal())
        out.members, out.examples, out.clipped = words[:SLOT_COUNTS].tolist()
        out.kinds = {self.kind}
        content = words[SLOT_COUNTS:]
        limbs = content[: exact.LIMBS * self.exact_numbers].reshape(-1, exact.LIMBS)
        numbers = [exact.from_limbs(number) for number in limbs.tolist()]
        out.squares = numbers.pop() if self.has_squares else None
        if self.size:
            (indices,) = content.nonzero()
            keys = get_layout(self.kind).to_keys(indices, self.size)
            out.cells = Counter(dict(zip(keys.tolist(), content[indices].tolist(), strict=True)))
        elif self.kind:
            out.cells.update(dict(enumerate(numbers)))
        else:
            (out.total,) = numbers
        return out.kind is None or out.kind.is_possible(out.cells)

    def is_plausible(self, words: Integers, survivors: int) -> bool:
        """Whether these words can be the sum of so many honest silos."""
        members, examples, clipped = words[:SLOT_COUNTS]
        if not 0 < members <= min(survivors, examples) or not 0 <= clipped <= members:
            return False
        return not self.size or bool(words.min() >= 0 and words[SLOT_COUNTS:].any())


def _has_room_for_squares(kind_name: str) -> bool:
    kind = find_kind(kind_name)
    return kind_name == MEAN or bool(kind and kind.has_squares)


class MetricWords:
    """The layout of one sum of metrics. The server and each silo compute the same one from the census.

    Args:
        entries: Every silo's masked entry in the census.
        names: The job's metrics and gains.

    Attributes:
        min_survivors: With fewer survivors, a gain might rest on too few silos.
    """

    def __init__(
        self,
        entries: Collection[bytes],
        names: list[str],
        threshold: int,
        min_cohort: int,
        *,
        evaluation: EvaluationCensus | None = None,
    ) -> None:
        self.withheld: Counter[str] = Counter()
        self._unusable: dict[str, str] = {}
        self._row_plans: dict[str, RowPlan] | None = None
        self._names = sorted(name for name in names if not is_gain(name))
        self._slots: list[MetricSlot] = []
        tallies = census.tally_entries(entries, names)
        # With 7 silos and a threshold of 5, two may drop out. A minCohort of 3 then needs 5 silos with the metric.
        max_dropouts = len(entries) - threshold
        for name in self._names:
            if name not in tallies:
                continue
            tally = tallies[name]
            if tally.kind is None or tally.kind == TOO_LARGE:
                self._unusable[name] = tally.kind or release.INCONSISTENT
            elif tally.silos - max_dropouts >= min_cohort:
                self._slots.append(MetricSlot(name, tally.kind, tally.size))
            else:
                self.withheld[release.BELOW_MIN_COHORT] += 1
        if evaluation and evaluation.nbytes:
            counted = {
                slot.name: evaluation.tally(entries, slot.name, tallies[slot.name].silos) for slot in self._slots
            }
            censuses = {name: tally.subgroups for name, tally in counted.items()}
            self._row_plans = plan_rows(
                evaluation.subgroups, censuses, min_cohort=min_cohort, max_dropouts=max_dropouts
            )
            with_room = (slot.name for slot in self._slots if _has_room_for_squares(slot.kind))
            self._add_squares_and_rows({name for name in with_room if counted[name].has_squares}, self._row_plans)
        self._header_length = 1 + len(DROP_REASONS) + len(self._names)
        self._gains_start = self._header_length + sum(slot.length for slot in self._slots)
        needed = count_needed_silos(min_cohort)
        counts = {name: tallies[name].silos for name in sorted(names) if is_gain(name) and name in tallies}
        self._gains = [name for name, silos in counts.items() if silos >= needed]
        self._rare_gains = {name: GainTotal(silos) for name, silos in counts.items() if silos < needed}
        # Nobody knows which silos have a gain, so each dropout may be one of them.
        self.min_survivors = max((len(entries) - (counts[name] - needed) for name in self._gains), default=0)
        self.length = self._gains_start + GAIN_LENGTH * len(self._gains)

    def _add_squares_and_rows(self, with_squares: Collection[str], plans: Mapping[str, RowPlan]) -> None:
        overall = {slot.name: replace(slot, has_squares=slot.name in with_squares) for slot in self._slots}
        self._slots = list(overall.values())
        for variable, plan in plans.items():
            for row in plan.rows:
                self._slots += (replace(overall[name], variable=variable, levels=row) for name in plan.metrics)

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
        out.unusable = dict(self._unusable)
        out.row_plans = self._row_plans
        out.dropped = self.withheld + Counter(dict(zip(DROP_REASONS, counts, strict=False)))
        for name, infinite in zip(self._names, counts[len(DROP_REASONS) :], strict=True):
            out.sums[name].infinite = infinite
        for slot, slot_words in self._split_slots(words):
            if not (slot.is_plausible(slot_words, members) and slot.decode(slot_words, out.sums[slot.name])):
                return False
        out.gains = dict(self._rare_gains)  # only their counts are known
        for name, gain_words in self._split_gains(words):
            silos, better = gain_words[:GAIN_COUNTS].tolist()
            differences, squares = map(exact.from_limbs, gain_words[GAIN_COUNTS:].reshape(2, -1).tolist())
            is_bounded = abs(differences) <= silos * MAX_DIFFERENCE and 0 <= squares <= silos * MAX_DIFFERENCE**2
            if not (0 <= better <= silos <= members and is_bounded):
                return False
            out.gains[name] = GainTotal(silos, better, differences, squares)
        return True
