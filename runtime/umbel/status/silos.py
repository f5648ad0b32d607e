"""A job's table of silos: what its author learns about each one, and the warnings that follow from it.

The server, the job's status, the console and the report share these rows, so that they say the same. A row never tells
what a silo did in a particular round. Rows come from other processes and machines, so reading one trusts nothing.
"""

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Final

from umbel.common.contracts import failure_codes
from umbel.common.contracts.failure_report import CODE, DATA, MEMORY, MODEL, POLICY, REASONS, bounded
from umbel.status.categories import Category
from umbel.status.reasons import ASK_FOR_LOG, GPU_NOT_VISIBLE, Cause, look_up

APPROVAL_PENDING: Final = "ApprovalPending"
DENIED: Final = "Denied"
APPROVED: Final = "Approved"  # and the job is suspended, or waits for other silos
WAITING_FOR_TURN: Final = "WaitingForTurn"
STARTING: Final = "Starting"
CONNECTED: Final = "Connected"
DISCONNECTED: Final = "Disconnected"
PAUSED: Final = "Paused"  # its client has exited, and is started again when the job has work for it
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
    PAUSED,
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

FAILED = {
    CODE: Cause("the job's code failed in {}", f"correct the code, or {ASK_FOR_LOG}"),
    MEMORY: Cause(  # nobody tells a process why it is killed
        "{} ran out of memory or had a process killed",
        "if there is no other cause, use smaller batches, or give the client more memory",
    ),
    DATA: Cause("the data of {} does not fit the job", ASK_FOR_LOG),
    POLICY: Cause(
        "the rules of {} forbid what the job requests, or the job's privacy budget is spent there",
        "unless it is the budget, ask the silo's administrator which rule it is",
    ),
    MODEL: Cause(
        "the script's model in {} is not the job's initial model",
        "the script must create the same model from every dataset and from spec.app.sample, except for the "
        "tensors in spec.model.localParameters, and a silo's own copy of frozen weights must match the author's; "
        "see the silo's log for the difference",
    ),
}
MISSED = {  # why a silo took no part, by its last state
    APPROVAL_PENDING: "the approval was still pending; ask the silo's administrator for it, and run the job again",
    DENIED: "the job was denied there; ask the silo's administrator why, or remove the silo from spec.silos",
    WAITING_FOR_TURN: "it was busy with other jobs; run the job again when the silo is free",
    SUSPENDED: "the silo was suspended; ask the hub's administrator why",
}
ABSENT = {STARTING: "not connected yet: {}", DISCONNECTED: "disconnected: {}"}
STILL_STARTING = "it was still starting; to make the job wait for it, raise spec.rounds.quorum"
STILL_QUEUED = "it was still in its site's queue; to make the job wait for it, raise spec.rounds.quorum"
NOT_IN_A_ROUND = "no round was committed, or the silo was absent, too late, refused or never selected"


@dataclass(frozen=True, slots=True)
class SiloRow:
    """What is known about one listed silo. An empty field means none, or unknown.

    Attributes:
        failure: One of ``umbel.common.contracts.failure_report.REASONS``.
        rounds: In how many of the committed rounds the silo took part, or for a test silo in how many evaluations. Set
            only once the job has ended.
        reason: Why the silo is not connected, as far as the hub knows.
        code: The name of the failure's ``FailureCode``, if it has one.
    """

    name: str
    state: str
    failure: str = ""
    exception: str = ""
    rounds: str = ""
    reason: str = ""
    code: str = ""

    @classmethod
    def read(cls, given: object) -> SiloRow:
        """Reads a row from JSON. Text is bounded, and an invalid field is dropped."""
        fields = given if isinstance(given, Mapping) else {}
        failure = _one_of(REASONS, fields.get("failure"))
        code = failure_codes.look_up(fields.get("code"))
        return cls(
            name=bounded(fields.get("name"), LONGEST_NAME),
            state=_one_of(STATES, fields.get("state")) or UNKNOWN,
            failure=failure,
            exception=bounded(fields.get("exception")) if failure else "",
            rounds=_one_of(ROUNDS, fields.get("rounds")),
            reason=bounded(fields.get("reason")),
            code=code.name if failure and code else "",
        )

    @property
    def category(self) -> Category | None:
        """The category of the reason, if there is one."""
        return look_up(self.reason).category if self.reason else None

    @property
    def needs_action(self) -> bool:
        return bool(self.reason) and look_up(self.reason).needs_action

    def as_json(self) -> dict[str, str]:
        return {field: value for field, value in asdict(self).items() if value}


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
    except ValueError, RecursionError:
        return []


def read_file(path: Path) -> list[SiloRow]:
    """Returns no rows if the file is missing, as it is before the job's end and in runs older than 0.4."""
    try:
        return from_text(path.read_bytes())
    except OSError:
        return []


def warnings(rows: Iterable[SiloRow], log_advice: str = ASK_FOR_LOG) -> list[str]:
    """Returns a sentence for each way in which silos have failed, lacked a GPU or missed the whole job. Their number
    and length are bounded.

    Args:
        log_advice: How the reader gets a client's log.
    """
    rows = list(rows)
    warned = [row for row in rows if (row.failure or row.rounds == NONE) and not look_up(row.reason).is_mistake]
    detailed = len({(row.failure, row.exception) for row in warned if row.failure}) <= MOST_FAILURES
    failed: dict[tuple[Cause, str], list[SiloRow]] = {}
    missed: dict[str, list[SiloRow]] = {}
    for row in warned:
        cause = find_trouble(row)
        if cause is not None and (row.failure or row.state not in MISSED or look_up(row.reason).category.is_in_queue):
            failed.setdefault((cause, row.exception if detailed else ""), []).append(row)
        else:
            missed.setdefault(_explain_absence(row, log_advice), []).append(row)
    without_gpu = _group_by_reason(row for row in rows if row.reason == GPU_NOT_VISIBLE)
    return [
        *mistakes(rows),
        *(describe(cause, group, exception, log_advice) for (cause, exception), group in failed.items()),
        *(f"the job ended without {_join_names(group)}: {why}" for why, group in missed.items()),
        *(describe(cause, group) for cause, group in without_gpu.items()),
    ]


def _explain_absence(row: SiloRow, log_advice: str) -> str:
    if row.category in (Category.QUEUED, Category.REQUEUING):
        return STILL_QUEUED
    return MISSED.get(row.state, STILL_STARTING if look_up(row.reason).is_wait else f"{NOT_IN_A_ROUND}; {log_advice}")


def mistakes(rows: Sequence[SiloRow]) -> list[str]:
    """Returns those of the `warnings` that are known before any client runs."""
    groups = _group_by_reason(row for row in rows if look_up(row.reason).is_mistake)
    return [f"{cause.text.format(_join_names(group))}; {cause.remedy}" for cause, group in groups.items()]


def describe_absent(rows: Iterable[SiloRow]) -> list[str]:
    """Returns a clause for each cause that keeps silos out of the rounds now, with the names of these silos."""
    groups: dict[str, list[SiloRow]] = {}
    for row in rows:
        cause = find_trouble(row)
        if text := cause.text if cause else ABSENT.get(row.state):
            groups.setdefault(text, []).append(row)
    return [text.format(_join_names(group)) for text, group in groups.items()]


def _group_by_reason(rows: Iterable[SiloRow]) -> dict[Cause, list[SiloRow]]:
    groups: dict[Cause, list[SiloRow]] = {}
    for row in rows:
        if cause := look_up(row.reason).cause:
            groups.setdefault(cause, []).append(row)
    return groups


def find_trouble(row: SiloRow) -> Cause | None:
    """Returns the most exact cause for which a silo fails or its client does not run; None if none is known."""
    if not row.failure or explains_failure(row.reason, row.failure):
        return look_up(row.reason).trouble
    if code := failure_codes.look_up(row.code):
        text = code.text.replace("{", "{{").replace("}", "}}")
        return Cause(f"{code.name} in {{}}: {text}", code.remedy)
    return FAILED[row.failure]


def explains_failure(reason: str, failure: str) -> bool:
    """Whether the failure only comes with this reason, and would mislead without it."""
    return bool(failure) and look_up(reason).failure == failure


def describe(cause: Cause, rows: Sequence[SiloRow], exception: str = "", log_advice: str = ASK_FOR_LOG) -> str:
    """Says what has happened in these silos, and what to do."""
    where = f" ({exception})" if exception else ""
    whose = "their" if len(rows) > 1 else "its"
    without = f", and the job ended without {whose} work" if all(row.rounds == NONE for row in rows) else ""
    remedy = cause.afterwards if without and cause.afterwards else cause.remedy
    return f"{cause.text.format(_join_names(rows))}{where}{without}; {remedy.replace(ASK_FOR_LOG, log_advice)}"


def _join_names(rows: Sequence[SiloRow]) -> str:
    return join_names([row.name for row in rows])


def join_names(silos: Sequence[str]) -> str:
    """Returns text like ``a, b and c``, which is cut short if there are many."""
    names = list(silos[:MOST_NAMES])
    if len(silos) > MOST_NAMES:
        names.append(f"{len(silos) - MOST_NAMES} more")
    return " and ".join(filter(None, (", ".join(names[:-1]), names[-1])))


def _one_of(allowed: Sequence[str], given: object) -> str:
    return given if isinstance(given, str) and given in allowed else ""
