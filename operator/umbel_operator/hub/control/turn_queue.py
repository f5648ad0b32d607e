"""Remembers the turns of all jobs, and wakes those whose turn has changed.

The queue is only in memory. A restarted operator builds it again: a job's rank is its time of creation, and its
condition Admitted says whether it had its turn.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from umbel_operator.hub.planning.turns import JobQueue, Turn, next_turn, unknown_turn


class TurnQueue:
    """The hub's one queue of jobs. ``wake`` is called with the uid of a job that has to be reconciled."""

    def __init__(self, wake: Callable[[str], None]) -> None:
        self._wake = wake
        self._turns: dict[str, Turn] = {}
        self._vacated: dict[str, float] = {}
        self._unknown: set[str] = set()

    def expect(self, uid: str, silo: str, has_client: bool, now: float) -> None:
        """Notes whether a job that was not reconciled yet has a client in the silo. Until it is, it counts as admitted
        there, so that the jobs that are reconciled first after a restart do not take its room. If it has
        just ended, its client may still be leaving."""
        self._vacated[silo] = now
        known = set(self._turns[uid].request.needs) if uid in self._turns else set()
        if silos := known | {silo} if has_client else known - {silo}:
            self._turns[uid] = unknown_turn(uid, silos)
            self._unknown.add(uid)
        else:
            self.store(uid, None, now)

    def seen_by(self, uid: str) -> JobQueue:
        if uid in self._unknown:
            return JobQueue({other: turn for other, turn in self._turns.items() if other != uid}, self._vacated)
        return JobQueue(self._turns, self._vacated)

    def store(self, uid: str, turn: Turn | None, now: float) -> None:
        """``turn``: None for a job that needs no silo now. There must be no await between `seen_by` and this call."""
        before = self._turns.get(uid)
        if turn == before and uid not in self._unknown:
            return
        if turn is None:
            del self._turns[uid]
        else:
            self._turns[uid] = turn
        if before is not None and uid not in self._unknown:
            left = (silo for silo in before.request.needs if before.runs_in(silo) and not (turn and turn.runs_in(silo)))
            self._vacated.update((silo, now) for silo in left if silo not in before.request.lacks)
        self._unknown.discard(uid)
        if _seen_by_others(turn) != _seen_by_others(before):
            if turn is None or turn.request.trains:
                self._restore_ranks(uid)
            self._wake_others(uid, everybody=any(each and each.competes for each in (before, turn)), now=now)

    def _restore_ranks(self, passed: str) -> None:
        """Gives their own rank back to the jobs that have let this one go first, and to those that let them."""
        for uid, turn in self._turns.items():
            if passed in turn.passing:
                self._turns[uid] = replace(turn, stepped_back=None, passing=frozenset())
                self._wake(uid)
                self._restore_ranks(uid)

    def _wake_others(self, changed: str, *, everybody: bool, now: float) -> None:
        """A job that needs nothing scarce matters only to jobs that do."""
        queue = JobQueue(self._turns, self._vacated)
        for uid, turn in self._turns.items():
            concerned = uid != changed and uid not in self._unknown and (everybody or turn.competes)
            if concerned and next_turn(turn.request, queue, now) != turn:
                self._wake(uid)


def _seen_by_others(turn: Turn | None) -> object:
    """Returns the part of a turn on which those of other jobs depend."""
    if turn is None:
        return None
    request = turn.request
    return turn.stage, turn.rank, turn.found, turn.busy, request.needs, request.lacks, request.trains
