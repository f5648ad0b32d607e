"""What the job has released so far, as the state file keeps it."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from umbel.common.contracts.final_results import add_results
from umbel.core.round_record import RoundRecord
from umbel.server.curve import Point, extended

ROUNDS_KEPT = 20  # history.jsonl has all of them


@dataclass(frozen=True, slots=True)
class ReleasedRounds:
    """The released values up to one round.

    Attributes:
        rounds: The records of the most recent rounds.
        bytes: The traffic of all rounds, by direction.
        latest: The newest metrics, by phase.
        best: The description of the best model, or {} if none is kept. Its exact ``value`` is not published.
        curve: The metrics of a sample of rounds from the whole job.
        initial: The record of ``spec.evaluation.initial``, or {} if there is none.
    """

    rounds: tuple[dict[str, Any], ...] = ()
    bytes: Mapping[str, int] = field(default_factory=lambda: {"up": 0, "down": 0})
    latest: Mapping[str, Mapping[str, float]] = field(default_factory=lambda: {"train": {}, "evaluate": {}})
    best: Mapping[str, Any] = field(default_factory=dict)
    curve: tuple[Point, ...] = ()
    initial: Mapping[str, Any] = field(default_factory=dict)

    def after(self, record: RoundRecord) -> ReleasedRounds:
        """Returns the released values once this round is among them."""
        values = {"train": dict(record.train), "evaluate": dict(record.evaluate)}
        curve = extended(self.curve, {"round": record.round, **values})
        if record.is_initial:
            return replace(self, curve=curve, initial=record.to_json())
        return ReleasedRounds(
            rounds=(*self.rounds, record.to_json())[-ROUNDS_KEPT:],
            bytes={"up": self.bytes["up"] + record.bytes_up, "down": self.bytes["down"] + record.bytes_down},
            latest={phase: values[phase] or self.latest[phase] for phase in values},
            best=record.best or self.best,
            curve=curve,
            initial=self.initial,
        )

    def with_results(self, results: Sequence[Mapping[str, Any]]) -> ReleasedRounds:
        """Returns the released values with those that the job publishes at its end."""
        rounds = tuple(dict(add_results(record, results)) for record in self.rounds)
        evaluations = [record["evaluate"] for record in rounds if record["evaluate"]]
        latest = {**self.latest, "evaluate": evaluations[-1]} if evaluations else self.latest
        return replace(self, rounds=rounds, latest=latest, initial=self.initial and add_results(self.initial, results))

    def describe_best(self) -> dict[str, Any]:
        """Returns the best model for the status: with the value that its round has published, if there is one."""
        value = self.best.get("shown", self.best.get("value"))  # before 0.11, rounds published exact values
        described = {key: entry for key, entry in self.best.items() if key not in ("shown", "value")}
        return described if value is None else {**described, "value": value}

    def pooled_rounds(self) -> list[dict[str, Any]]:
        """Returns the records for the status, which the operator and trackers read: without silos or subgroups."""
        return [without_silos(record) for record in self.rounds]

    def to_json(self) -> dict[str, Any]:
        lists = {"rounds": list(self.rounds), "curve": list(self.curve)}
        initial = {"initial": self.initial} if self.initial else {}
        return {**lists, **initial, "bytes": self.bytes, "latest": self.latest, "best": self.best}

    @classmethod
    def from_json(cls, data: Mapping[str, Any]) -> ReleasedRounds:
        """Restores the values from the state file. ``data`` is {} for a new job."""
        if not data:
            return cls()
        return cls(
            rounds=tuple(data["rounds"]),
            bytes=data["bytes"],
            latest=data["latest"],
            best=data["best"],
            curve=tuple(data["curve"]),
            initial=data.get("initial", {}),
        )


def without_silos(record: Mapping[str, Any]) -> dict[str, Any]:
    return {key: value for key, value in record.items() if key not in ("bySilo", "subgroups")}
