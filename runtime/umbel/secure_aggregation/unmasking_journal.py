"""Remembers the sums that a silo has helped to unmask.

Training is repeatable, so two sums over one model with different survivors would differ by exactly one update. A silo
therefore repeats a sum only with the same survivors, weights and steps. Any two groups of the threshold's size have a
silo in common, so that this protects all of them.

A silo's update can also be unmasked without its help, after it has left. So it notes the steps and settings behind
each update before it uploads that, and keeps to them if a peer's journal says that the sum was unmasked.
"""

import json
from collections.abc import Callable, Iterable, Mapping
from dataclasses import asdict, dataclass

from umbel.wire import umbel_pb2 as pb

UPLOAD = "upload/"  # before the key of an update that the silo has sent
STOPPED_UNCOUNTED = 1  # after the steps of a training that was stopped without counting them


def encode_steps(*, done: int, planned: int, stopped: bool) -> list[int]:
    """Returns a training's steps as the journal stores and compares them.

    If a stopped training has not counted its steps, its progress is unknown. A mark keeps a later, full training from
    matching it. Two stopped trainings would match, but the client sends no partial result of a repeated training.
    """
    if stopped and not done:
        return [done, planned, STOPPED_UNCOUNTED]
    return [done, planned]


@dataclass(frozen=True, slots=True)
class JournalEntry:
    """The record of one sum that the silo has helped to unmask. The field names are stored in the journal's file.

    Attributes:
        survivors: The silos in the sum, with their numbers of examples.
        numbers: The other inputs of the strategy's weights: the mean planned steps, and the strategy's state.
        steps: This silo's training steps. See `encode_steps`.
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

    Args:
        lines: The lines that were stored so far.
        append: Stores a line, and returns once the line is on disk.

    Raises:
        ValueError: A line is damaged.
    """

    def __init__(self, lines: Iterable[str], append: Callable[[str], None]) -> None:
        self._append = append
        # By key and round. If only the latest were kept, the server could erase an entry by naming another round.
        self._entries: dict[str, dict[int, JournalEntry]] = {}
        try:
            for key, fields in map(json.loads, lines):
                self._remember(key, JournalEntry(**fields))
        except TypeError as error:
            raise ValueError(str(error)) from None

    def find(self, context: pb.SumContext) -> JournalEntry | None:
        """Returns the sum of this kind over this model in this round, or else the latest from another round."""
        by_round = self._entries.get(_key(context), {})
        return by_round.get(context.round) or next(reversed(by_round.values()), None)

    def write(self, context: pb.SumContext, entry: JournalEntry) -> None:
        self._store(_key(context), entry)

    def find_uploaded_steps(self, context: pb.SumContext) -> list[int] | None:
        """Returns the steps behind this silo's latest update for this round and model."""
        entry = self._get(UPLOAD + _key(context), context.round)
        return entry.steps if entry else None

    def has_other_settings(self, context: pb.SumContext, settings_digest: int) -> bool:
        """Whether the latest update for this round and model had other settings. Releases before 0.9 noted none."""
        entry = self._get(UPLOAD + _key(context), context.round)
        return entry is not None and entry.numbers not in ([], [settings_digest])

    def note_upload(self, context: pb.SumContext, steps: list[int], settings_digest: int) -> None:
        # It has the fields of an unmasked sum, so that earlier releases can still read the file.
        self._store(UPLOAD + _key(context), JournalEntry(context.round, {}, [settings_digest], steps))

    def _get(self, key: str, round_: int) -> JournalEntry | None:
        return self._entries.get(key, {}).get(round_)

    def _remember(self, key: str, entry: JournalEntry) -> None:
        self._entries.setdefault(key, {})[entry.round] = entry

    def _store(self, key: str, entry: JournalEntry) -> None:
        if self._get(key, entry.round) != entry:
            self._append(json.dumps([key, asdict(entry)], separators=(",", ":")))
            self._remember(key, entry)


def _key(context: pb.SumContext) -> str:
    return f"{context.kind}/{context.subject.hex()}"
