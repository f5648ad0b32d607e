"""Counts jobs against approved series, and finds the answer that applies to a job.

The count is kept only in the audit record. A job joins a series through an entry there, which outlives the job and the
agent, and no client starts before its entries are stored. The administrator's answer to the job itself takes precedence
over any series, and so does an approval in the site file.
"""

import datetime
from collections.abc import Iterable, Sequence

from umbel_operator.agent.approvals.queue import ApprovalQueue
from umbel_operator.agent.audit import entries
from umbel_operator.agent.audit.chain import Entry
from umbel_operator.agent.decisions.series import JobSeries, job_key
from umbel_operator.agent.settings.site import SiteFile
from umbel_operator.agent.storage.audit_record import AuditRecord, unusable
from umbel_operator.agent.values.answers import Answers, approval_state, has_denial
from umbel_operator.agent.values.request import ApprovalRequest


def covering(request: ApprovalRequest, answers: Answers, known: Iterable[JobSeries], site: SiteFile) -> list[JobSeries]:
    """Returns the series that can decide about a request."""
    if approval_state(request, answers) == "Approved" or has_denial(request, answers):
        return []
    return [series for series in known if series.covers(request, site)]


def _covering_in(queue: ApprovalQueue, request: ApprovalRequest, site: SiteFile) -> list[JobSeries]:
    return covering(request, queue.answers_with_site(request, site), queue.series, site)


def series_answer(request: ApprovalRequest, candidates: Iterable[JobSeries], recorded: Sequence[Entry]) -> Answers:
    """Returns the answer of the series in which the job has a place, if there is one."""
    for series in candidates:
        if job_key(request) in entries.counted_jobs(recorded, series):
            return {request.name: series.answer(request)}
    return {}


async def answers_for(
    request: ApprovalRequest, queue: ApprovalQueue, site: SiteFile, record: AuditRecord | None
) -> Answers:
    """Returns the answers that apply to a request, including an approval through the site file or a series.

    Raises:
        BackendError: If the job may belong to a series but the audit record is unusable. Raising instead of refusing
            lets a running client continue.
    """
    if record is None or not _covering_in(queue, request, site):
        return queue.answers_with_site(request, site)
    usable = await record.saved()
    candidates = _covering_in(queue, request, site)  # the administrator may have answered meanwhile
    answer = series_answer(request, candidates, list(record.known()))
    if candidates and not answer and not usable:
        raise unusable()
    return answer or queue.answers_with_site(request, site)


async def take_place(
    request: ApprovalRequest, queue: ApprovalQueue, site: SiteFile, record: AuditRecord | None
) -> bool:
    """Counts a job in the oldest series that covers it and has room. Returns whether there is one."""
    if record is None or _with_room(request, queue, site, record) is None:
        return False
    if not await record.saved(read_again=True):
        raise unusable()
    series = _with_room(request, queue, site, record)
    if series is not None:
        record.note(entries.counted(request, series))  # with no await since the count, so no other job comes between
    return series is not None


def _with_room(request: ApprovalRequest, queue: ApprovalQueue, site: SiteFile, record: AuditRecord) -> JobSeries | None:
    for series in _covering_in(queue, request, site):
        if not series.closed(entries.counted_jobs(record.known(), series), today(), job_key(request)):
            return series
    return None


def today() -> datetime.date:
    return datetime.datetime.now(datetime.UTC).date()
