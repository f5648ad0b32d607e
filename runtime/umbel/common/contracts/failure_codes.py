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


CODES: Final[dict[str, FailureCode]] = {}


def _define(name: str, text: str, remedy: str) -> FailureCode:
    CODES[name] = FailureCode(name, text, remedy)
    return CODES[name]


# ---- updates

# ---- metrics

# ---- scripts

# ---- the length of a script

# ---- frameworks
