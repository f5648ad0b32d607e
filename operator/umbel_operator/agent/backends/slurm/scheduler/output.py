"""Parses the output of Slurm's commands. Pure."""

import re
from collections.abc import Callable, Collection, Mapping, Sequence

from umbel.errors import UmbelError
from umbel_operator.agent.backends.slurm.scheduler.base import BatchJob
from umbel_operator.agent.backends.slurm.scheduler.job_status import PHASES, JobPhase

# Separators that do not occur in names or comments.
FIELD = "\x1f"
RECORD = "\x1e"
# The fields to ask squeue and sacct for, by their meaning for a `BatchJob`. sacct 22.05 refuses to answer if it does
# not know a field, so only fields that it knows are listed.
QUEUE_FIELDS = {
    "id": "JobID",
    "state": "State",
    "reason": "Reason",
    "exit": "exit_code",
    "restarts": "RestartCnt",
    "submitted": "SubmitTime",
    "started": "StartTime",
    "ended": "EndTime",
    "name": "Name",
    "comment": "Comment",
    "limit": "TimeLimit",
    "preempted": "PreemptTime",
}
HISTORY_FIELDS = {
    "id": "JobIDRaw",
    "state": "State",
    "reason": "Reason",
    "exit": "ExitCode",
    "submitted": "Submit",
    "started": "Start",
    "ended": "End",
    "name": "JobName",
    "comment": "Comment",
    "limit": "Timelimit",
}
QUEUE_FORMAT = f":{FIELD},".join(QUEUE_FIELDS.values()) + f":{RECORD}"
HISTORY_FORMAT = ",".join(HISTORY_FIELDS.values())
NOTHING = {"", "(null)", "N/A", "None", "Unknown", "None assigned"}
OURS = "umbel-"  # the beginning of the names of all clients' jobs


class NotUnderstood(UmbelError, ValueError):
    """The output of a command does not have the requested form."""


def submitted(text: str) -> str:
    """Returns the job's id from the output of ``sbatch --parsable``: ``12``, or ``12;name`` with several clusters."""
    lines = text.split()
    match = re.fullmatch(r"(\d+)(;\S+)?", lines[0]) if len(lines) == 1 else None
    if not match:
        raise NotUnderstood(f"sbatch printed {text[:200]!r}, which is not a valid job ID")
    return match[1]


def queue(text: str) -> list[BatchJob]:
    """Parses the output of squeue in `QUEUE_FORMAT`. The user's other jobs are left out if they cannot be parsed."""
    *records, rest = re.sub(r"\ACLUSTER: .*\n", "", text).split(RECORD)  # --clusters adds this heading
    if rest.strip():
        raise NotUnderstood(f"squeue printed {rest[:200]!r}, which is not a complete job record")
    jobs: list[BatchJob] = []
    for record in records:
        fields = _named(record.strip("\n").split(FIELD), QUEUE_FIELDS)
        try:
            jobs.append(_job(fields, wait_status))
        except NotUnderstood:
            if fields["name"].startswith(OURS):
                raise
    return jobs


def history(text: str) -> list[BatchJob]:
    """Parses the output of sacct in `HISTORY_FORMAT`, whose fields are separated by `FIELD`."""
    lines = (line for line in text.splitlines() if line)
    return [_job(_named(line.split(FIELD), HISTORY_FIELDS), code_and_signal) for line in lines]


def wait_status(text: str) -> tuple[int | None, int | None]:
    """Returns exit code and signal of a job of squeue. Early versions print a wait status, later ones the same as
    sacct."""
    if ":" in text:
        return code_and_signal(text)
    status = int(text)
    return status >> 8 & 0xFF, status & 0x7F


def code_and_signal(text: str) -> tuple[int | None, int | None]:
    code, _, signal = text.partition(":")
    return (int(code), int(signal or 0)) if code else (None, None)


def duration(text: str) -> float | None:
    """Returns the seconds of a duration such as ``30:00`` or ``1-12:00:00``; None for words such as ``UNLIMITED``."""
    match = re.fullmatch(r"(?:(\d+)-)?(?:(\d+):)?(\d+):(\d+)", text)
    if match is None:
        return None
    days, hours, minutes, seconds = (int(part or 0) for part in match.groups())
    return float(((days * 24 + hours) * 60 + minutes) * 60 + seconds)


def _named(fields: Sequence[str], names: Collection[str]) -> dict[str, str]:
    if len(fields) != len(names):
        raise NotUnderstood(f"a job record with {len(fields)} fields instead of {len(names)}: {fields!r:.200}")
    return dict(zip(names, map(_text, fields), strict=True))


def _job(found: Mapping[str, str], exit_of: Callable[[str], tuple[int | None, int | None]]) -> BatchJob:
    try:
        word = found["state"].split()[0]  # "CANCELLED by 1000"
        over = PHASES.get(word) is JobPhase.ENDED or word == "COMPLETING"  # before the end, these are predictions
        exit_code, signal = exit_of(found["exit"]) if over else (None, None)
        return BatchJob(
            id=str(int(found["id"])),
            state=word,
            name=found["name"],
            comment=found["comment"],
            reason=found["reason"],
            submitted=_time(found["submitted"]),
            started=_time(found["started"]),
            ended=_time(found["ended"]) if over else None,
            exit_code=exit_code,
            signal=signal,
            restarts=int(found.get("restarts") or 0),
            limit=duration(found["limit"]),
            preempted=bool(found.get("preempted")),
        )
    except (ValueError, IndexError) as error:
        raise NotUnderstood(f"cannot parse a job record ({error}): {found!r:.200}") from error


def _text(field: str) -> str:
    field = field.strip()
    return "" if field in NOTHING else field


def _time(field: str) -> float | None:
    return float(field) if field else None
