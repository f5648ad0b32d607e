"""What single features report about a training, beside its update.

The participant and the algorithms pass these notes on unread. A real silo puts them into its update's header, and a
simulation straight into the event `UpdateArrived`.
"""

from typing import NamedTuple

from umbel.common.contracts.closing_round import ClosingUpdate
from umbel.sdk.step_counter import StepCounter


class TrainingNotes(NamedTuple):
    """The notes on one client's training."""

    cut_short: bool = False  # the deadline has ended a training whose planned number of steps is unknown
    resumed: bool = False  # a script has resumed from a checkpoint
    closing: ClosingUpdate | None = None
    columns: tuple[str, ...] = ()  # the model's inputs, if they came from a DataFrame; see `umbel.core.columns`
    lost_rounds: int = 0  # see `UpdateArrived`


NO_NOTES = TrainingNotes()


def collect_notes(counter: StepCounter) -> TrainingNotes | None:
    """Returns None if there is nothing to report, which spares a simulation an object for most of its clients."""
    cut_short = counter.partial and not counter.planned
    report = counter.report
    if cut_short or report.resumed or report.closing or report.columns or report.lost_rounds:
        return TrainingNotes(cut_short, report.resumed, report.closing, report.columns, report.lost_rounds)
    return None
