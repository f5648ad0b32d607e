"""Plays rounds with a pool of devices."""

from typing import Any

from unit.rounds.play import Play, job, of

from umbel.rounds import actions as do
from umbel.rounds.members.pool_membership import PoolMembership


def play(updates: int = 3, waiting: int = 1000, rest: float = 0.0, **rounds: Any) -> Play:
    rounds = {"updates": updates, "quorum": updates, "overSelection": 1.0, "total": 50, "gatherSeconds": 30, **rounds}
    members = PoolMembership("phones", updates=updates, waiting=waiting, rest=rest, seed=7, now=1000.0)
    return Play(job(0, pool={"name": "phones"}, rounds=rounds, privacy=SMALL), members=members)


SMALL = {"minCohort": 3, "allowSmallCohort": True}


def phones(*numbers: int) -> list[str]:
    return [f"phones/{number}" for number in numbers]


def sent_away(actions: list[do.Action]) -> dict[str, float]:
    return {end.silo: end.retry_after for end in of(actions, do.EndSession) if end.reason == "COME_BACK"}
