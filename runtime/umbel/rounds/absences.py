"""Statistics about absent silos that survive a restart: how many rounds lacked a silo, and how long to wait for it.

Only counts and durations are kept, and no names. `missed_rounds` has the streaks of the latest rounds.
"""

from dataclasses import dataclass


@dataclass(slots=True)
class Absences:
    """The record of a job in which every round asks every silo. Times are the job's active seconds."""

    rounds: int = 0  # committed rounds that were counted; a state of 0.6.0 has counted none
    incomplete_rounds: int = 0  # those that lacked the update of a listed silo
    late_rounds: int = 0  # those in which such a silo was still training at the deadline
    full_round_seconds: float | None = None  # how long the last round with every member took, over all its attempts
    opened_at: float | None = None  # when the latest round was first opened
    # What is left of the wait for each absent member, the shortest first; None before the first round.
    round_waits_left: list[float] | None = None
    timeout: float = 0.0  # with the next: the timeouts under which silos were last counted as late
    evaluation_timeout: float = 0.0
    # The attempt that has closed last. It counts only if its commit succeeds.
    closing_lacks_silo: bool | None = None
    closing_expected: int = 0  # the silos that should have sent an update
    closing_seconds: float | None = None  # None unless it had every member

    def note_closing(self, now: float, expected: int, *, lacks_silo: bool, has_every_member: bool) -> None:
        """A listed silo that has withdrawn, or has not approved the job yet, is lacking but is no member."""
        self.closing_lacks_silo = lacks_silo
        self.closing_expected = expected
        self.closing_seconds = now - self.opened_at if has_every_member and self.opened_at is not None else None

    def note_commit(self, timed_out: int) -> None:
        """Counts a committed round.

        Args:
            timed_out: The number of silos that were still training at the deadline.
        """
        assert self.closing_lacks_silo is not None
        self.rounds += 1
        self.incomplete_rounds += self.closing_lacks_silo
        self.late_rounds += self.closing_lacks_silo and timed_out > 0
        if self.closing_seconds is not None:
            self.full_round_seconds = self.closing_seconds
        self.closing_lacks_silo = None
        self.closing_seconds = None
