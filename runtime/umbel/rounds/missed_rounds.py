"""Counts the rounds that lacked a silo, and the evaluations that came too late. It holds counts, and no names."""

from dataclasses import dataclass

from umbel.rounds.actions import RoundOutcomes


@dataclass(slots=True)
class MissedRounds:
    """The counts of a job in which every round asks every silo.

    ``slow`` and ``absent`` are numbers of silos in the last committed round. A slow one was still training at a
    deadline. An absent one sent no usable update for another reason.
    """

    rounds_without_a_silo: int = 0  # in a row, up to the last one
    slow: int = 0
    absent: int = 0
    slow_in_open_round: int = 0
    late_evaluations_in_a_row: int = 0
    late_evaluations: int = 0  # in the whole job

    def note_attempt(self, outcomes: RoundOutcomes) -> None:
        # If the quorum needs a slow silo, it finishes in a later attempt. The timeout is too short all the same.
        self.slow_in_open_round = max(self.slow_in_open_round, outcomes.timed_out)

    def note_commit(self, outcomes: RoundOutcomes, expected: int) -> None:
        """Counts the slow and absent silos of a committed round.

        Args:
            expected: The number of silos that should have sent an update.
        """
        self.slow = self.slow_in_open_round
        self.slow_in_open_round = 0
        self.absent = max(0, expected - outcomes.full - outcomes.partial - outcomes.timed_out)
        self.rounds_without_a_silo = self.rounds_without_a_silo + 1 if self.slow or self.absent else 0

    def forget_slow_silos(self) -> None:
        self.slow = 0
        self.slow_in_open_round = 0
        if not self.absent:
            self.rounds_without_a_silo = 0

    def note_evaluation(self, late: int) -> None:
        """Updates the counts of late evaluations when an evaluation closes.

        Args:
            late: The number of connected silos that had not answered at the deadline.
        """
        self.late_evaluations += late > 0
        self.late_evaluations_in_a_row = self.late_evaluations_in_a_row + 1 if late else 0
