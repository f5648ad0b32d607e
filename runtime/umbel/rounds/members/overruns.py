"""Remembers the silos that have used up an extension without a result; see `umbel.rounds.extension`."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any


@dataclass(slots=True)
class Overruns:
    """The silos that get no extension until they deliver again. A server forgets them in a restart.

    Any result ends that for the other kind of task, but only one of the same kind ends it for the kind that was missed.
    Otherwise a silo that hangs in every training, and evaluates well, would cost a day in every round.
    """

    trainings: set[str] = field(default_factory=set)
    evaluations: set[str] = field(default_factory=set)
    without_result: set[str] = field(default_factory=set)

    def note_miss(self, silo: str, *, evaluation: bool) -> None:
        (self.evaluations if evaluation else self.trainings).add(silo)
        self.without_result.add(silo)

    def note_result(self, silo: str, *, evaluation: bool) -> None:
        (self.evaluations if evaluation else self.trainings).discard(silo)
        self.without_result.discard(silo)

    def list_unextended(self, *, evaluation: bool) -> set[str]:
        return self.without_result | (self.evaluations if evaluation else self.trainings)

    def to_json(self) -> dict[str, Any]:
        return {name: sorted(getattr(self, name)) for name in self.__slots__}

    @classmethod
    def from_json(cls, data: Mapping[str, Any]) -> Overruns:
        return cls(**{name: set(silos) for name, silos in data.items()})
