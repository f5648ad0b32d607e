"""What single features report about a training, beside its update.

The participant and the algorithms pass these notes on unread. A real silo puts them into its update's header, and a
simulation straight into the event `UpdateArrived`.
"""

from typing import NamedTuple

from umbel.sdk.step_counter import StepCounter


class TrainingNotes(NamedTuple):
    """The notes on one client's training."""

    cut_short: bool = False  # the deadline has ended a training whose planned number of steps is unknown
    resumed: bool = False  # a script has resumed from a checkpoint
    closing: bool = False  # a script has sent its weights after its loop; see `umbel.rounds.scripts`
    columns: tuple[str, ...] = ()  # the model's inputs, if they came from a DataFrame; see `umbel.core.columns`
    best_round: int = 0  # these three describe the weights of a closing update
    by_trainer: bool = False
    restored_round: int = 0
    unasked: bool = False  # the script has not asked for the closing round


NO_NOTES = TrainingNotes()


def collect_notes(counter: StepCounter) -> TrainingNotes | None:
    """Returns None if there is nothing to report, which spares a simulation an object for most of its clients."""
    cut_short = counter.partial and not counter.planned
    report = counter.report
    if cut_short or report.resumed or report.closing or report.columns:
        of_closing = report.best_round, report.by_trainer, report.restored_round, report.unasked
        return TrainingNotes(cut_short, report.resumed, report.closing, report.columns, *of_closing)
    return None
