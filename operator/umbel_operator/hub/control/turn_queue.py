"""Remembers the turns of all jobs, and wakes those whose turn has changed.

The queue is only in memory. A restarted operator builds it again: a job's rank is its time of creation, and its
condition Admitted says whether it had its turn.
"""

from collections.abc import Callable
from dataclasses import replace

from umbel_operator.hub.job_queue import JobQueue, Turn
from umbel_operator.hub.planning.turns import next_turn, unknown_turn


class TurnQueue:
    """The hub's one queue of jobs. ``wake`` is called with the uid of a job that has to be reconciled."""

    def __init__(self, wake: Callable[[str], None]) -> None:
        self._wake = wake
        self._turns: dict[str, Turn] = {}  # by the job's uid
        self._vacated: dict[str, float] = {}  # by silo: when a client was last told to leave it
        self._placeholders: set[str] = set()  # jobs that were not reconciled yet, and whose turn is only assumed

    def expect(self, uid: str, silo: str, has_client: bool, now: float) -> None:
        """Notes whether a job that was not reconciled yet has a client in the silo.

        Such a job gets a placeholder, which counts as admitted wherever it has a client. Otherwise the jobs that are
        reconciled first after a restart would take its room.
        """
        self._vacated[silo] = now  # the job may just have ended, with its client still leaving
        silos = set(self._turns[uid].request.needs) if uid in self._turns else set()
        if has_client:
            silos.add(silo)
        else:
            silos.discard(silo)

        if silos:
            self._turns[uid] = unknown_turn(uid, silos)
            self._placeholders.add(uid)
        else:
            self.store(uid, None, now)

    def seen_by(self, uid: str) -> JobQueue:
        """Returns the queue from which this job's next turn is decided. A job does not see its own placeholder."""
        if uid not in self._placeholders:
            return JobQueue(self._turns, self._vacated)
        others = {other: turn for other, turn in self._turns.items() if other != uid}
        return JobQueue(others, self._vacated)

    def store(self, uid: str, turn: Turn | None, now: float) -> None:
        """Stores a job's new turn, or None if it needs no silo now, and wakes the jobs that this affects.

        There must be no await between `seen_by` and this call.
        """
        previous = self._turns.get(uid)
        was_placeholder = uid in self._placeholders
        if turn == previous and not was_placeholder:
            return

        if turn is None:
            del self._turns[uid]
        else:
            self._turns[uid] = turn
        self._placeholders.discard(uid)
        if previous is not None and not was_placeholder:
            self._note_vacated_silos(previous, turn, now)

        if _seen_by_others(turn) == _seen_by_others(previous):
            return
        if turn is None or turn.request.trains:
            self._restore_ranks(uid)
        competes = any(version is not None and version.competes for version in (previous, turn))
        self._wake_affected_jobs(uid, competes=competes, now=now)

    def _note_vacated_silos(self, previous: Turn, turn: Turn | None, now: float) -> None:
        for silo in previous.request.needs:
            had_room = previous.runs_in(silo) and silo not in previous.request.lacks
            still_runs = turn is not None and turn.runs_in(silo)
            if had_room and not still_runs:
                self._vacated[silo] = now

    def _restore_ranks(self, went_first: str) -> None:
        """Gives their own rank back to the jobs that stepped back for this one, directly or through other jobs."""
        for uid, turn in self._turns.items():
            if went_first in turn.yielded_to:
                self._turns[uid] = replace(turn, stepped_back=None, yielded_to=frozenset())
                self._wake(uid)
                self._restore_ranks(uid)

    def _wake_affected_jobs(self, changed: str, *, competes: bool, now: float) -> None:
        """Wakes each other job whose turn would now be different. ``competes`` is that of the changed job."""
        queue = JobQueue(self._turns, self._vacated)
        for uid, turn in self._turns.items():
            if uid == changed or uid in self._placeholders:
                continue
            if not competes and not turn.competes:
                continue  # neither job needs anything scarce
            if next_turn(turn.request, queue, now) != turn:
                self._wake(uid)


def _seen_by_others(turn: Turn | None) -> object:
    """Returns the part of a turn on which those of other jobs depend."""
    if turn is None:
        return None
    request = turn.request
    of_request = request.needs, request.lacks, request.trains, request.gated, request.running, request.paused
    return turn.stage, turn.rank, turn.lacked, turn.busy, of_request
