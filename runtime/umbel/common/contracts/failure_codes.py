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

# ---- scripts

# ---- the length of a script

# ---- frameworks
