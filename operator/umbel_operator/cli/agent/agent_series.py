"""``umbel agent series``, and the part of ``umbel agent approve`` that approves a series of jobs."""

import datetime
import secrets
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any

import click

from umbel.common.contracts import exit_codes
from umbel.errors import CliError
from umbel_operator.agent.approvals.counting import covering, today
from umbel_operator.agent.audit import chain, entries
from umbel_operator.agent.decisions.series import (
    JobSeries,
    check_present,
    job_key,
    obstacle,
    series_text,
    variable_name,
)
from umbel_operator.agent.storage.approvals import SERIES, ApprovalStore
from umbel_operator.agent.storage.audit_parts import read_if_allowed
from umbel_operator.agent.storage.silo_storage import SiloStorage
from umbel_operator.agent.values.answers import approval_state, has_denial
from umbel_operator.agent.values.request import ApprovalRequest
from umbel_operator.agent.values.unrecorded import SiloDecision
from umbel_operator.cli.agent.agent_audit import printable, user_name
from umbel_operator.cli.agent.agent_state import AgentState, silo_options
from umbel_operator.cli.agent.confirm_stop import confirm_stop
from umbel_operator.cli.agent.stored_approvals import (
    BUSY,
    TRIES,
    StoredApprovals,
    chosen,
    now,
    record_decisions,
    stored_requests,
    with_stores,
)
from umbel_operator.cli.table import show


@dataclass(frozen=True, slots=True)
class SeriesOptions:
    """The options of ``umbel agent approve`` that ask for a series."""

    jobs: int | None
    until: datetime.date | None
    vary: tuple[str, ...]

    def series_of(self, request: ApprovalRequest) -> JobSeries:
        """Returns a new series whose first job is ``request``.

        Raises:
            CliError: If the series has no end, its last day has passed, or a --vary option does not fit the request.
        """
        if self.jobs is None and self.until is None:
            raise CliError("--vary requires --jobs or --until, because a series needs a limit")
        if self.until is not None and self.until < today():
            raise CliError(
                f"--until {self.until}: the date is in the past; specify the last day on which a job may join, in UTC"
            )
        for given in self.vary:
            try:
                check_present(variable_name(given), request)
            except ValueError as error:
                raise CliError(f"--vary {given}: {error}") from None
        name = f"series-{secrets.token_hex(4)}"
        first = replace(request, series="", approved_in_site_file=False)
        return JobSeries(
            name=name, first=first, vary=self.vary, jobs=self.jobs, until=self.until, by=user_name(), at=now()
        )


def approve_series(name: str, digest: str | None, options: SeriesOptions, state: AgentState) -> None:
    """Approves the named job as the first job of a series, and prints the series' limits.

    Raises:
        CliError: If the request is not found, was denied or cannot start a series, or if the options are invalid.
    """

    async def work(stores: Sequence[ApprovalStore]) -> JobSeries:
        stored, request = chosen(name, [await StoredApprovals.read(store) for store in stores], state, digest)
        fault = obstacle(request, state.site)
        if fault:
            raise CliError(f"{name}: {fault}")
        if has_denial(request, stored.answers):
            raise CliError(
                f"{name}: the job was denied, and a series cannot override a denial; approve the job individually first"
            )
        series = options.series_of(request)
        await _change(stored.store, lambda known: _added(known, series), _approval_of(series))
        return series

    series = with_stores(work, state)
    first = series.first
    click.echo(printable(f"approved {series.name}: {first.namespace}/{first.job} and jobs like it; {series.limits}"))
    if not first.terms:
        click.echo("the job has no terms, so the hub also chooses each job's seed, config, strategy and rounds")


@click.command("series")
@click.option(
    "--revoke",
    default="",
    metavar="SERIES",
    help="Withdraw a series. Its running clients are stopped, and its jobs wait for your approval.",
)
@silo_options
def series_command(revoke: str, **where: Any) -> int:
    """List or revoke approved series of jobs.

    `approve --jobs` and `approve --until` create a series.
    """
    state = AgentState.of(**where)

    async def work(stores: Sequence[ApprovalStore]) -> list[JobSeries]:
        stored_series = [(store, series) for store in stores for series in (await StoredApprovals.read(store)).series]
        for store, series in stored_series:
            if series.name == revoke:
                revocation = _revocation_of(series)
                await _change(store, lambda known: [other for other in known if other.name != revoke], revocation)
        return [series for _, series in stored_series]

    # The agent takes the series' name off its jobs as soon as it is revoked.
    members = [request for request, _ in stored_requests(state) if request.series == revoke] if revoke else []
    known = with_stores(work, state)
    if not revoke:
        _list(known, state.run(_recorded) if known else [])
        return exit_codes.DONE
    if all(series.name != revoke for series in known):
        raise CliError(f"--revoke {revoke}: no such series; `umbel agent series` lists them")
    click.echo(f"revoked {revoke}")
    code = _stop_unapproved(members, state) if members else exit_codes.DONE
    record_decisions(state)  # last, because a stop never waits for the record
    return code


def _stop_unapproved(members: Sequence[ApprovalRequest], state: AgentState) -> int:
    """Returns the exit code. A job with an approval of its own runs on, and so may one that another series covers."""
    names = {request.name for request in members}
    unapproved = []
    for request, stored in stored_requests(state):
        if request.name in names and approval_state(request, stored.answers) != "Approved":
            if any(covering(request, stored.answers, stored.series, state.site)):
                click.echo(f"another series may approve {request.name}; to stop it, use `umbel agent deny`", err=True)
            else:
                unapproved.append(request)
    return confirm_stop(unapproved, state) if unapproved else exit_codes.DONE


def _approval_of(series: JobSeries) -> SiloDecision:
    first = series.first
    decision = SiloDecision.of(first.name, series.answer(first), first, nonce=series.name)
    return decision.model_copy(update={"series": series.name, "limits": series.limits})


def _revocation_of(series: JobSeries) -> SiloDecision:
    changes = {"key": f"{series.name}-revoked", "verdict": "Revoked", "by": user_name(), "at": now()}
    return _approval_of(series).model_copy(update=changes)


def series_lines(request: ApprovalRequest, stored: StoredApprovals, state: AgentState) -> Iterator[str]:
    """Says which series has approved a job, or why those of its namespace have not."""
    waits = approval_state(request, stored.answers_for(request, state.site)) in ("Waiting", "Changed")
    for series in stored.series:
        if not waits and series.name == request.series:
            yield f"It is a job of {series.name}."
        elif waits and series.first.namespace == request.namespace:
            was_denied = has_denial(request, stored.answers)
            fault = "you denied an earlier version" if was_denied else obstacle(request, state.site)
            if fault:
                yield f"{series.name} does not cover it: {fault}."
            elif names := series.differences(request):
                yield printable(f"{series.name} does not cover it, because it differs in: {', '.join(names)}.")
            elif closed := series.closed((), today(), job_key(request)):
                yield f"{series.name} would cover it, but is {closed}."
            elif job_key(request) == job_key(series.first):  # whose place is kept
                yield f"Approved as the first job of {series.name}; the agent has not read that yet."
            else:
                yield f"{series.name} covers it, unless the series is used up; `umbel agent series` shows that."


def _added(known: list[JobSeries], series: JobSeries) -> list[JobSeries]:
    """Returns the known series with ``series`` appended.

    Raises:
        CliError: If a series with the same first job exists. A repeated command must not double the number of jobs.
    """
    for other in known:
        if other.first.fingerprint == series.first.fingerprint:
            remedy = f"to change it, first run `umbel agent series --revoke {other.name}`"
            raise CliError(f"{series.first.name} is already the first job of {other.name}; {remedy}")
    return [*known, series]


async def _change(
    store: ApprovalStore, change: Callable[[list[JobSeries]], list[JobSeries]], decision: SiloDecision
) -> None:
    for _ in range(TRIES):
        stored = await StoredApprovals.read(store)
        if await stored.write(SERIES, series_text(change(stored.series)), [decision]):
            return
    raise CliError(BUSY)


async def _recorded(storage: SiloStorage) -> list[chain.Entry] | None:
    """Returns None if this user may not read the audit record."""
    audit_chain = await read_if_allowed(storage.record)
    return audit_chain.entries if audit_chain else None


def _list(known: Sequence[JobSeries], recorded: Sequence[chain.Entry] | None) -> None:
    rows = [["SERIES", "NAMESPACE", "FIRST JOB", "DATASET", "JOBS", "UNTIL", "VARY", "BY", "STATUS"]]
    for series in known:
        counted = entries.counted_jobs(recorded or (), series)
        used = entries.UNKNOWN if recorded is None else len(series.members(counted))
        status = series.closed(counted, today()) or (entries.UNKNOWN if recorded is None and series.jobs else "open")
        first = series.first
        jobs = f"{used} of {series.jobs}" if series.jobs else used
        limits = [jobs, series.until or "-", ",".join(series.vary) or "-"]
        row = [series.name, first.namespace, first.job, first.dataset, *limits, series.by, status]
        rows.append([printable(cell) for cell in row])
    show(rows)
