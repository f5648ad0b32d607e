"""Remembers the sums that a silo has helped to unmask.

Training is repeatable, so two sums over one model with different survivors would differ by exactly one update. A silo
therefore repeats a sum only with the same survivors, weights and steps. Any two groups of the threshold's size have a
silo in common, so that this protects all of them.

A silo's update can also be unmasked without its help, after it has left. So it notes the steps behind each update
before it uploads that, and repeats them if a peer's journal says that the sum was unmasked.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping
from dataclasses import asdict, dataclass

from umbel.wire import umbel_pb2 as pb

UPLOAD = "upload/"  # before the key of an update that the silo has sent


@dataclass(frozen=True, slots=True)
class JournalEntry:
    """The record of one sum that the silo has helped to unmask.

    ``survivors``: the silos in the sum, with their numbers of examples. ``numbers``: the other inputs of the strategy's
    weights, which are the mean planned steps and the strategy's state. ``steps``: how many this silo has done, and how
    many it had planned. The names of these fields are in the journal's file.
    """

    round: int
    survivors: Mapping[str, int]
    numbers: list[float]
    steps: list[int]

    @classmethod
    def of(cls, context: pb.SumContext, survivors: Iterable[str], steps: list[int]) -> JournalEntry:
        numbers = [context.planned_steps, *(context.state[name] for name in sorted(context.state))]
        return cls(context.round, {silo: context.cohort[silo] for silo in survivors}, numbers, steps)

    def has_same_weights(self, context: pb.SumContext) -> bool:
        """Whether the survivors that are in the cohort have the same weights."""
        return all(context.cohort.get(silo, examples) == examples for silo, examples in self.survivors.items())

    def allows(self, other: JournalEntry) -> bool:
        """Whether another sum over the same model may be unmasked after this one."""
        if self.round == other.round:
            return self == other
        # A later round has the same model if an update has changed nothing. It trains on other batches.
        return self.survivors.keys() == other.survivors.keys()


class UnmaskingJournal:
    """A silo's durable list of the sums that it has helped to unmask.

    ``append``: stores a line, and returns once it is on disk. ``lines``: the lines that it has stored so far. Raises
    ValueError if a line is damaged.
    """

    def __init__(self, lines: Iterable[str], append: Callable[[str], None]) -> None:
        self._append = append
        self._entries: dict[str, JournalEntry] = {}
        try:
            for key, fields in map(json.loads, lines):
                self._entries[key] = JournalEntry(**fields)
        except TypeError as error:
            raise ValueError(str(error)) from None

    def find(self, context: pb.SumContext) -> JournalEntry | None:
        """Returns the latest sum of this kind over this model, from any round."""
        return self._entries.get(_key(context))

    def write(self, context: pb.SumContext, entry: JournalEntry) -> None:
        self._store(_key(context), entry)

    def find_uploaded_steps(self, context: pb.SumContext) -> list[int] | None:
        """Returns the steps behind this silo's latest update for this round and model."""
        entry = self._entries.get(UPLOAD + _key(context))
        return entry.steps if entry and entry.round == context.round else None

    def note_upload(self, context: pb.SumContext, steps: list[int]) -> None:
        # It has the fields of an unmasked sum, so that earlier releases can still read the file.
        self._store(UPLOAD + _key(context), JournalEntry(context.round, {}, [], steps))

    def _store(self, key: str, entry: JournalEntry) -> None:
        if self._entries.get(key) != entry:
            self._append(json.dumps([key, asdict(entry)], separators=(",", ":")))
            self._entries[key] = entry


def _key(context: pb.SumContext) -> str:
    return f"{context.kind}/{context.subject.hex()}"
