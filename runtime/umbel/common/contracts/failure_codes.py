"""The fixed list of reasons for which a silo fails a job rather than give a wrong result.

Only a code leaves the silo. The hub holds its text and remedy, so the job's author learns the cause, and no text of the
silo reaches the hub. Codes are stored in statuses and reports, so never rename one.
"""

from __future__ import annotations

from typing import Final, NamedTuple


class FailureCode(NamedTuple):
    """One reason why the user's code cannot give the result that it asks for.

    Attributes:
        name: The code itself, in PascalCase.
        text: The cause, in words that hold for every silo and job.
        remedy: The one change that fixes it.
    """

    name: str
    text: str
    remedy: str

    @property
    def message(self) -> str:
        return f"{self.text}; {self.remedy}"


CODES: Final[dict[str, FailureCode]] = {}


def _define(name: str, text: str, remedy: str) -> FailureCode:
    CODES[name] = FailureCode(name, text, remedy)
    return CODES[name]


def look_up(name: object) -> FailureCode | None:
    """Returns the code that another process has named: `UNKNOWN` if only a later release has it, None for no name."""
    return CODES.get(name, UNKNOWN) if isinstance(name, str) and name else None


def in_reason(reason: str) -> FailureCode | None:
    """Returns the code of a job's reason, which has the form ``Name`` or ``Name: message``."""
    return CODES.get(reason.partition(":")[0])


UNKNOWN: Final = _define(
    "WrongResult",
    "the job's code would give a wrong result, for a reason that only a later release of Umbel can name",
    "see the silo's log, or upgrade Umbel",
)

# ---- updates

CODE_KEEPS_FAILING: Final = _define(
    "CodeKeepsFailing",
    "a listed silo's code keeps failing, so the model would lack its data",
    "correct the failure that the silo's row shows, or set spec.rounds.quorum to go on without failing silos",
)

# ---- metrics

METRIC_NOT_POOLED: Final = _define(
    "MetricNotPooled",
    "a metric is a plain number, and its mean over the silos need not be its value on the pooled data",
    "compute it with umbel.metrics, or set mean: true in spec.metrics if it is a mean over examples",
)
METRIC_NOT_COUNTED: Final = _define(
    "MetricNotCounted",
    "a precision, recall or AUC is a plain number, which DP-SGD cannot count by example",
    "compute it with umbel.metrics",
)
METRIC_NOT_A_NUMBER: Final = _define(
    "MetricNotANumber",
    "an evaluation has no single number for a metric",
    "return a dict with one number for each name, such as a macro average in place of a value for each class",
)
METRIC_LOGGED_TOO_LATE: Final = _define(
    "MetricLoggedTooLate",
    "a Keras callback sets one of the job's metrics after they were pooled, so it is each silo's own value",
    "compute it with umbel.keras.ComputeMetrics",
)

# ---- scripts

# ---- the length of a script

# ---- frameworks
