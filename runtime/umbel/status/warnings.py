"""The warnings with which a job can be Complete: one row for each, with a code and a text.

The server lists their codes in ``endWarnings``, and appends their texts to the job's message. Decide by the code. The
warnings of a running job have their codes in ``warnings``; see `umbel.rounds.warnings`.
"""

from collections.abc import Iterable
from dataclasses import dataclass

MALFORMED_STATUS = "MalformedStatus"  # the reader of a status has left out a value
SILO_PROBLEM = "SiloProblem"  # follows from the table of silos
RESULT_INCOMPLETE = "ResultIncomplete"  # a program has said that its result lacks something


@dataclass(frozen=True, slots=True)
class CodedWarning:
    """A warning about a job, with a code for programs."""

    code: str
    text: str


@dataclass(frozen=True, slots=True)
class JobWarning:
    """A warning.

    Attributes:
        text: A clause of the job's message. Some follow a count.
        is_remark: The job may well have gone as requested, so the console and the report show no warning.
    """

    code: str
    text: str
    is_remark: bool = False


_UNEQUAL = (
    "unless a silo has missed rounds, the scripts differ in length: give all the same number of epochs, or of steps "
    "if a round counts steps, as with max_steps beside eval_steps"
)
_NO_BEST = "had lost the best weights in a restart, or had missed their round"

MODEL_UNCHANGED = JobWarning(
    "ModelUnchanged", "but no silo has changed the model: check that the client trains the weights that it returns"
)
SOME_ENDED = JobWarning("ScriptsEndedEarly", f"lacked silos whose scripts had ended; {_UNEQUAL}")
TOO_FEW = JobWarning("TooFewScripts", f"too few to go on; {_UNEQUAL}")
UNFINISHED = JobWarning("ScriptsUnfinished", "had failed or were still running by then")
SAME_CLOSING = JobWarning(
    "ClosingRoundUnchanged",
    "the closing round has changed nothing; unless the last weights were the best, load the best ones into the model "
    "that Umbel was given, as by load_state_dict or Keras' load_weights, and not into a new one",
)
NOT_CLOSED = JobWarning(
    "ClosingRoundSkipped", "the closing round was left out, since too few scripts left their loops together"
)
CLOSED_WITHOUT = JobWarning("ClosingRoundIncomplete", f"{_NO_BEST}; the job's model is the best one of the other silos")
BEST_LOST = JobWarning(
    "BestWeightsLost", f"{_NO_BEST}, so the job's model is the last one; spec.model.keep lets the server keep the best"
)
# Said only at the end, and of no silo by name, since nobody may learn what a silo did in a particular round.
RESUMED = JobWarning(
    "ScriptResumed",
    "at least one silo has resumed its script from a checkpoint, which changes nothing if its `keep` is complete",
    is_remark=True,
)
CONTINUED = JobWarning(
    "OptimizersContinued",
    "the scripts have gone on with the earlier job's optimizers and schedules, which keep their settings, such as a "
    "learning rate, whatever this job's arguments say",
    is_remark=True,
)

END_WARNINGS = {
    row.code: row
    for row in (
        *(TOO_FEW, UNFINISHED, SOME_ENDED, MODEL_UNCHANGED),
        *(CLOSED_WITHOUT, BEST_LOST, NOT_CLOSED, SAME_CLOSING, RESUMED, CONTINUED),
    )
}


def has_warning(codes: Iterable[str]) -> bool:
    """Whether any of these codes is more than a remark. An unknown code counts as a warning."""
    return any(code not in END_WARNINGS or not END_WARNINGS[code].is_remark for code in codes)
