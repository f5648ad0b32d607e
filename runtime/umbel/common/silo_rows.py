"""A job's table of silos: what its author learns about each one, and the warnings that follow from it.

The server, the job's status, the console and the report share these rows, so that they say the same. A row never tells
what a silo did in a particular round. Rows come from other processes and machines, so reading one trusts nothing.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any, Final

from umbel.common.failure import CODE, DATA, MEMORY, MODEL, POLICY, REASONS, bounded

APPROVAL_PENDING: Final = "ApprovalPending"
DENIED: Final = "Denied"
APPROVED: Final = "Approved"  # and the job is suspended, or waits for other silos
WAITING_FOR_TURN: Final = "WaitingForTurn"
STARTING: Final = "Starting"
CONNECTED: Final = "Connected"
DISCONNECTED: Final = "Disconnected"
SUSPENDED: Final = "Suspended"  # by the hub's administrator
ENDED: Final = "Ended"
UNKNOWN: Final = "Unknown"
STATES: Final = (
    APPROVAL_PENDING,
    DENIED,
    APPROVED,
    WAITING_FOR_TURN,
    STARTING,
    CONNECTED,
    DISCONNECTED,
    SUSPENDED,
    ENDED,
    UNKNOWN,
)

ALL: Final = "All"
SOME: Final = "Some"
NONE: Final = "None"
ROUNDS: Final = (ALL, SOME, NONE)

FILE: Final = "silos.json"  # the final rows, in the server's state folder
LONGEST_NAME = 253
MOST_NAMES = 5  # in one warning
MOST_FAILURES = 5  # warnings about different exceptions

ASK_FOR_LOG = "ask the silo's administrator for the client's log"
FAILED = {  # what happened, and what to do
    CODE: ("the job's code failed in {}", f"correct the code, or {ASK_FOR_LOG}"),
    MEMORY: (  # nobody tells a process why it is killed
        "{} ran out of memory or had a process killed",
        "if there is no other cause, use smaller batches, or give the client more memory",
    ),
    DATA: ("the data of {} does not fit the job", ASK_FOR_LOG),
    POLICY: (
        "the rules of {} forbid what the job asks for, or the job's privacy budget is spent there",
        "unless it is the budget, ask the silo's administrator which rule it is",
    ),
    MODEL: (
        "the script's model in {} is not the job's initial model",
        "the job's author has to make the same model from every dataset and from spec.app.sample, and write a file of "
        "`umbel initial` again",
    ),
}
MISSED = {  # why a silo took no part, by its last state
    APPROVAL_PENDING: "the approval was still pending; ask the silo's administrator for it, and run the job again",
    DENIED: "the job was denied there; ask the silo's administrator why, or remove the silo from spec.silos",
    WAITING_FOR_TURN: "it was busy with other jobs; run the job again when the silo is free",
    SUSPENDED: "the silo was suspended; ask the hub's administrator why",
}
MISTAKES = {  # that keep a silo out, by a hub's reason
    "NoSuchSilo": "the hub has no silo named {}; the job's author has to correct spec.silos (see `umbel silo list`)",
    "UnknownDataset": "the job names a dataset that does not exist in {}; the job's author has to correct "
    "spec.silos[].dataset (see `umbel silo list`)",
    "VersionMismatch": "the agent of {} is too old for this job; the silo's administrator has to upgrade it",
}
NOT_IN_A_ROUND = "no round was committed, or the silo was absent, too late, refused or never selected; " + ASK_FOR_LOG


@dataclass(frozen=True, slots=True)
class SiloRow:
    """What is known about one listed silo. An empty field means none, or unknown.

    ``failure`` is one of `umbel.common.failure.REASONS`. ``rounds`` says in how many of the committed rounds the silo
    was, or for a test silo in how many evaluations. It is set only once the job has ended. ``reason``: why it is
    not connected, as far as a hub knows.
    """

    name: str
    state: str
    failure: str = ""
    exception: str = ""
    rounds: str = ""
    reason: str = ""

    @classmethod
    def read(cls, given: object) -> SiloRow:
        """Reads a row from JSON. Text is bounded, and an invalid field is dropped."""
        fields = given if isinstance(given, Mapping) else {}
        failure = _one_of(REASONS, fields.get("failure"))
        return cls(
            bounded(fields.get("name"), LONGEST_NAME),
            _one_of(STATES, fields.get("state")) or UNKNOWN,
            failure,
            bounded(fields.get("exception")) if failure else "",
            _one_of(ROUNDS, fields.get("rounds")),
            bounded(fields.get("reason")),
        )

    def as_json(self) -> dict[str, str]:
        return {field: value for field, value in asdict(self).items() if value}


def from_status(status: Mapping[str, Any], listed: Iterable[str]) -> list[SiloRow]:
    """Returns a row for each listed silo, from a server's status. A silo about which it says nothing is `UNKNOWN`, as
    all are with a server older than 0.4."""
    rows = {row.name: row for row in read_all(status)}
    return [rows.get(name) or SiloRow(name, UNKNOWN) for name in listed]


def read_all(status: object) -> list[SiloRow]:
    """Reads the ``silos`` of a server's status, or the ``silos.rows`` of a job's."""
    given = status.get("silos") if isinstance(status, Mapping) else None
    given = given.get("rows") if isinstance(given, Mapping) else given
    return [row for row in map(SiloRow.read, given if isinstance(given, list) else ()) if row.name]


def as_text(rows: Iterable[SiloRow]) -> str:
    """Returns the content of `FILE`."""
    return json.dumps({"silos": [row.as_json() for row in rows]})


def from_text(text: str | bytes) -> list[SiloRow]:
    try:
        return read_all(json.loads(text))
    except (ValueError, RecursionError):
        return []


def read_file(path: Path) -> list[SiloRow]:
    """Returns no rows if the file is missing, as it is before the job's end and in runs older than 0.4."""
    try:
        return from_text(path.read_bytes())
    except OSError:
        return []


def warnings(rows: Iterable[SiloRow]) -> list[str]:
    """Returns a sentence for each way in which silos have failed, or have missed the whole job. Their number and length
    are bounded."""
    rows = list(rows)
    of_mistakes = mistakes(rows)
    rows = [row for row in rows if row.reason not in MISTAKES]
    failing = [row for row in rows if row.failure]
    detailed = len({(row.failure, row.exception) for row in failing}) <= MOST_FAILURES
    failed: dict[tuple[str, str], list[SiloRow]] = {}
    for row in failing:
        failed.setdefault((row.failure, row.exception if detailed else ""), []).append(row)
    missed: dict[str, list[SiloRow]] = {}
    for row in rows:
        if row.rounds == NONE and not row.failure:
            missed.setdefault(MISSED.get(row.state, NOT_IN_A_ROUND), []).append(row)
    return [
        *of_mistakes,
        *(_failed(reason, exception, group) for (reason, exception), group in failed.items()),
        *(f"the job ended without {_names(group)}: {why}" for why, group in missed.items()),
    ]


def mistakes(rows: Sequence[SiloRow]) -> list[str]:
    """Returns those of the `warnings` that are known before any client runs."""
    groups = {reason: [row for row in rows if row.reason == reason] for reason in MISTAKES}
    return [MISTAKES[reason].format(_names(group)) for reason, group in groups.items() if group]


def _failed(reason: str, exception: str, rows: Sequence[SiloRow]) -> str:
    happened, remedy = FAILED[reason]
    where = f" ({exception})" if exception else ""
    whose = "their" if len(rows) > 1 else "its"
    without = f", and the job ended without {whose} work" if all(row.rounds == NONE for row in rows) else ""
    return f"{happened.format(_names(rows))}{where}{without}; {remedy}"


def _names(rows: Sequence[SiloRow]) -> str:
    names = [row.name for row in rows[:MOST_NAMES]]
    if len(rows) > MOST_NAMES:
        names.append(f"{len(rows) - MOST_NAMES} more")
    return " and ".join(filter(None, (", ".join(names[:-1]), names[-1])))


def _one_of(allowed: Sequence[str], given: object) -> str:
    return given if isinstance(given, str) and given in allowed else ""
