"""Builds ``status.round``: how far a job is, and when its open round and the job will end. Pure."""

from dataclasses import replace

from umbel.status import job_reasons as reasons
from umbel_operator.api.conditions import seconds, timestamp
from umbel_operator.api.job_status import NO_ROUND, Round
from umbel_operator.hub.observed import ReportedStatus
from umbel_operator.hub.planning.job_stage import is_training, waits_for_queued_silos
from umbel_operator.hub.planning.view import JobView
from umbel_operator.hub.round_times import is_same_time


def build_round(view: JobView) -> Round:
    """Builds status.round, which no longer changes after the job's end."""
    before = view.before.round
    if view.before.completion_time and before != NO_ROUND:
        return _without_times(before)
    return _with_times(view, _count_rounds(view))


def last_committed(answer: ReportedStatus, otherwise: int) -> int:
    return max((entry.round for entry in answer.history if entry.committed), default=otherwise)


def _count_rounds(view: JobView) -> Round:
    """Counts only committed rounds, so that each round causes one change."""
    before = view.before.round
    answer = view.observed.server.status
    if view.job.spec.app.program is not None:
        questions = max(answer.round if answer else 0, before.number)  # a restarted program may repeat some
        return Round(number=questions, progress=f"{questions} question" + ("s" if questions != 1 else ""))
    total = view.job.spec.round_cap
    if answer is None:
        return _with_progress(before.number, before.attempt, before.total if total is None else total)
    number = last_committed(answer, before.number)
    if answer.phase == reasons.COMPLETE:  # a script, or stopWhen, may end before spec.rounds.total
        total = number
    elif total is None:  # the length of the script's loop, as far as the server knows it
        total = answer.total
    return _with_progress(number, answer.history[-1].attempt if answer.history else 0, total)


def _with_progress(number: int, attempt: int, total: int | None) -> Round:
    progress = str(number) if total is None else f"{number}/{total}"
    return Round(number=number, total=total, attempt=attempt, progress=progress)


def _without_times(round_: Round) -> Round:
    return replace(round_, deadline="", expected_end="")


def _with_times(view: JobView, untimed: Round) -> Round:
    """Adds the open round's deadline and the job's expected end, while the job trains."""
    server = view.observed.server
    before = view.before.round
    if view.stage.outcome is not None or not view.stage.server_runs or not is_training(server):
        return untimed
    if waits_for_queued_silos(server):  # nobody knows when a queue admits a client
        return untimed
    deadline, expected_end = server.times.deadline, server.times.expected_end
    # An operator that has lost sight of the server for a moment takes the times anew. That is worth no write.
    is_same_round = bool(before.deadline) and untimed == _without_times(before)
    is_unmoved = _is_unmoved(deadline, before.deadline) and _is_unmoved(expected_end, before.expected_end)
    if is_same_round and (deadline is None or is_unmoved):
        return before
    return replace(untimed, deadline=_format_time(deadline), expected_end=_format_time(expected_end))


def _is_unmoved(at: float | None, shown: str) -> bool:
    return at is None or (bool(shown) and is_same_time(at, seconds(shown)))


def _format_time(at: float | None) -> str:
    return "" if at is None else timestamp(at)
