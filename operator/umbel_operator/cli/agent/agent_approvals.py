"""The commands ``umbel agent pending``, ``approve`` and ``deny``, with which the silo's administrator answers
requests."""

import datetime
import secrets
from collections.abc import Sequence
from typing import Any, NamedTuple

import click

from umbel.errors import CliError
from umbel_operator.agent.approvals.details import details
from umbel_operator.agent.approvals.shown import ShownRequests
from umbel_operator.agent.approvals.spending import spending
from umbel_operator.agent.decisions.series import VARIABLE
from umbel_operator.agent.decisions.site_approvals import listed_digests
from umbel_operator.agent.storage.approvals import ANSWERS, ApprovalStore
from umbel_operator.agent.values.answers import Verdict, answered, answers_text, approval_state, until_changed_text
from umbel_operator.agent.values.printable import printable
from umbel_operator.agent.values.request import ApprovalRequest
from umbel_operator.agent.values.unrecorded import SiloDecision
from umbel_operator.cli.agent.agent_audit import refuse_if_damaged, user_name
from umbel_operator.cli.agent.agent_privacy import read_grants
from umbel_operator.cli.agent.agent_series import SeriesOptions, approve_series, series_lines
from umbel_operator.cli.agent.agent_state import AgentState, silo_options
from umbel_operator.cli.agent.confirm_stop import confirm_stop
from umbel_operator.cli.agent.earlier_images import known_answers, review_lines
from umbel_operator.cli.agent.kept_trials import comparison_lines
from umbel_operator.cli.agent.request_list import PendingRequest, RequestList, find_refused
from umbel_operator.cli.agent.site_entries import is_withdrawal_pending, site_entry_lines
from umbel_operator.cli.agent.stored_approvals import (
    BUSY,
    TRIES,
    StoredApprovals,
    chosen,
    found_in,
    now,
    read_record_if_allowed,
    record_decisions,
    stored_requests,
    with_stores,
)
from umbel_operator.cli.json_output import JSON, print_json
from umbel_operator.cli.table import show

AFTER_CHANGE_REQUEST = "You asked for changes to an earlier version. This version waits for your answer."
SUBMITTED_AGAIN = "It was changed or submitted again after its denial, and stays denied unless you approve it."


@click.command("pending")
@click.option("--all", "everything", is_flag=True, help="Also list requests that were answered.")
@click.option(
    "--new",
    is_flag=True,
    help="For cron: list only the requests that no earlier --new has listed, and print nothing if there are none.",
)
@JSON
@silo_options
def pending(everything: bool, new: bool, as_json: bool, **where: Any) -> None:
    """List requests that are waiting for approval.

    Also lists the jobs that the site file rejects.
    """
    if everything and new:
        raise CliError("--all cannot be combined with --new")
    state = AgentState.of(**where, quiet=new)  # cron mails what goes to stderr too
    known = stored_requests(state)
    listed = [
        ListedRequest(request, stored, status)
        for request, stored in known
        if (status := approval_state(request, stored.answers_for(request, state.site))) in ("Waiting", "Changed")
        or (status == "Denied" and _changed_since_denial(request, stored))
        or (is_withdrawal_pending(request, state.site) and not new)
        or everything
    ]
    if new:
        _announce(listed, state, as_json=as_json)
    elif as_json:
        # A program is no reviewer. If these counted as shown, `approve NAME` would accept a version that nobody saw.
        recorded = read_record_if_allowed(state)
        print_json(RequestList(_summarize(listed), None if recorded is None else find_refused(recorded)))
    else:
        _describe(listed, known, state)


def describe_request(request: ApprovalRequest, state: AgentState) -> None:
    """Prints one request as `pending` does, and notes it as shown. Raises CliError."""
    known = stored_requests(state)
    listed = [
        ListedRequest(request, stored, approval_state(request, stored.answers_for(request, state.site)))
        for candidate, stored in known
        if candidate.name == request.name
    ]
    _describe(listed, known, state, with_refused=False)


class ListedRequest(NamedTuple):
    """A row of `pending`."""

    request: ApprovalRequest
    stored: StoredApprovals
    status: str


def _summarize(listed: Sequence[ListedRequest]) -> list[PendingRequest]:
    return [PendingRequest.of(row.request, row.status) for row in listed]


def _print_table(listed: Sequence[ListedRequest]) -> None:
    rows = [[row.name, row.namespace, row.job, row.dataset, row.status] for row in _summarize(listed)]
    show([["NAME", "NAMESPACE", "JOB", "DATASET", "STATUS"], *rows])


def _announce(listed: Sequence[ListedRequest], state: AgentState, *, as_json: bool) -> None:
    announced = ShownRequests(state.folder, announced=True)
    fresh = [row for row in listed if not announced.has(row.request)]
    if as_json:
        print_json(RequestList(_summarize(fresh), refused=None))
    elif fresh:
        silo = state.site.silo
        click.echo(f"New requests are waiting in silo {silo}. `umbel agent pending` shows what they ask for.\n")
        _print_table(fresh)
    if not fresh:
        return
    try:
        announced.show(row.request for row in fresh)
    except OSError as error:
        raise CliError(f"{state.folder}: {error.strerror}, so --new will list these requests again") from None


def _describe(
    listed: Sequence[ListedRequest],
    known: Sequence[tuple[ApprovalRequest, StoredApprovals]],
    state: AgentState,
    *,
    with_refused: bool = True,
) -> None:
    recorded = read_record_if_allowed(state)
    answers = known_answers(recorded, {stored for _, stored in known})
    _print_table(listed)
    if listed and state.site.local_code:
        click.echo(f"\nThis silo does not run the image, but the code in: {', '.join(state.site.local_code)}")
    for request, stored, status in listed:
        of_site = [
            *(_denial_lines(request, stored) if status != "Approved" else ()),
            *site_entry_lines(request, stored.answers, state.site, recorded or ()),
            *(review_lines(request, answers, state.site) if status != "Approved" else ()),
            *series_lines(request, stored, state),
            *spending_lines(request, state),
            *_mapping_lines(request, state),
            *comparison_lines(request, state),
        ]
        of_request = details(request, [other for other, _ in known], state.site.silo, recorded=recorded or ())
        lines = [*_asked_for(request), *of_site, *of_request]
        click.echo("\n  ".join([f"\n{request.name}:", *lines]))
    refused = [f"{job.name}: {job.reason} ({job.detail})" for job in find_refused(recorded or ())]
    if with_refused and refused:
        click.echo("\n  ".join(["\nThe site file refuses these jobs:", *refused]))
    try:
        ShownRequests(state.folder).show(row.request for row in listed)
    except OSError as error:
        words = f"cannot record which requests were shown ({error.strerror}): `approve` will not detect changes to them"
        click.echo(f"umbel: {words}", err=True)


@click.command("approve")
@click.argument("names", nargs=-1, required=True, metavar="NAME...")
@click.option("--digest", metavar="SHA256", help="Approve only the request with this digest, which `show` prints.")
@click.option("--jobs", type=click.IntRange(min=1), metavar="N", help="Approve a series of N jobs, this one included.")
@click.option(
    "--until",
    type=click.DateTime(["%Y-%m-%d"]),
    metavar="YYYY-MM-DD",
    help="Approve a series that jobs can join until the end of this day, in UTC.",
)
@click.option(
    "--vary", multiple=True, metavar="VALUE", help=f"A value that may differ in the series: {VARIABLE}. Repeatable."
)
@silo_options
def approve(
    names: tuple[str, ...],
    digest: str | None,
    jobs: int | None,
    until: datetime.datetime | None,
    vary: tuple[str, ...],
    **where: Any,
) -> None:
    """Approve pending requests.

    The approval covers the request as `pending` showed it. A request that changes later has to be approved again.

    NAME is the name that `pending` shows, the job's name, or NAMESPACE/JOB. With --jobs or --until, you also approve
    other training jobs of its namespace that differ from it only in their names and in the values of --vary.
    """
    state = AgentState.of(**where)
    if state.site.policy.approval == "Manual":
        state.run(refuse_if_damaged)
    if jobs is None and until is None and not vary:
        _answer(names, "Approved", "", state, digest)
    elif len(names) > 1:
        raise CliError("a series is created from one job; specify only the first job")
    else:
        approve_series(names[0], digest, SeriesOptions(jobs, until.date() if until else None, vary), state)
    record_decisions(state)


@click.command("deny")
@click.argument("names", nargs=-1, required=True, metavar="NAME...")
@click.option(
    "--until-changed",
    is_flag=True,
    help="Deny only this version. When the job is changed or submitted again, it waits for your approval.",
)
@click.option("--note", default="", help="Your reason. It stays in the silo.")
@click.option(
    "--timeout",
    type=click.FloatRange(min=0),
    metavar="SECONDS",
    help=(
        "How long to wait for the clients to stop. Default: two minutes more than the site file gives a client to stop."
    ),
)
@silo_options
def deny(names: tuple[str, ...], until_changed: bool, note: str, timeout: float | None, **where: Any) -> int:
    """Deny requests or revoke approvals.

    Without --until-changed, later jobs with the same name are also denied, until you approve one of them.

    The command waits until the jobs' clients have stopped, even if no agent is running. If it cannot stop a client, it
    fails and lists what may still be running.
    """
    state = AgentState.of(**where)
    code = confirm_stop(_answer(names, "Denied", note, state, until_changed=until_changed), state, timeout)
    record_decisions(state)  # last, because a stop never waits for the record
    return code


def spending_lines(request: ApprovalRequest, state: AgentState) -> list[str]:
    """Returns the lines about the job's cost. The ledgers are read only for a dataset with a budget, because whoever
    approves jobs may lack permission to read them."""
    dataset = state.site.datasets.get(request.dataset)
    if dataset is None or dataset.budget is None:
        return []
    try:
        line = spending(request, state.site, read_grants(state))
    except CliError as error:
        line = f"Cannot determine its cost to the budget of {request.dataset}: {error}"
    return [line] if line else []


def _mapping_lines(request: ApprovalRequest, state: AgentState) -> list[str]:
    dataset = state.site.datasets.get(request.dataset)
    if dataset is None or dataset.table is None:
        return []
    return [f"This silo maps the column {line}." for line in dataset.table.mappings()]


def _answer(
    names: tuple[str, ...],
    verdict: Verdict,
    note: str,
    state: AgentState,
    digest: str | None = None,
    *,
    until_changed: bool = False,
) -> list[ApprovalRequest]:
    """Stores the answers, and returns the requests that they are for."""
    by = user_name()
    moment = now()
    nonce = secrets.token_hex(8)

    async def work(stores: Sequence[ApprovalStore]) -> list[ApprovalRequest]:
        """Writes nothing unless all names are found."""
        for _ in range(TRIES):
            known = [await StoredApprovals.read(store) for store in stores]
            meant = [
                chosen(name, known, state, digest) if verdict == "Approved" else found_in(name, known) for name in names
            ]
            if all([await write(stored, [one for own, one in meant if own is stored]) for stored in known]):
                return [request for _, request in meant]
        raise CliError(BUSY)

    async def write(stored: StoredApprovals, requests: Sequence[ApprovalRequest]) -> bool:
        if not requests:
            return True
        answers = stored.answers
        known = stored.requests
        for request in requests:
            answers = answered(
                answers,
                known,
                request.name,
                verdict,
                by=by,
                at=moment,
                note=note,
                until_changed=until_changed,
                listed=listed_digests(request, state.site),
            )
        decisions = [SiloDecision.of(request.name, answers[request.name], request, nonce) for request in requests]
        keys = until_changed_text(stored.answers, answers)
        return await stored.write(ANSWERS, answers_text(answers), decisions, until_changed=keys)

    requests = with_stores(work, state)
    for request in requests:
        what = f"{request.namespace}/{request.job}, {request.image}, {request.code}, {request.amounts()}"
        click.echo(f"{verdict.lower()} {request.name}: {what}")
    if until_changed:
        click.echo("the next version will wait for your approval; tell the job's author what to change")
    return requests


def _changed_since_denial(request: ApprovalRequest, stored: StoredApprovals) -> bool:
    """Whether the last answer denied another version, so that the administrator has not seen this one."""
    answer = stored.answers.get(request.name)
    return answer is not None and answer.verdict == "Denied" and answer.fingerprint != request.fingerprint


def _denial_lines(request: ApprovalRequest, stored: StoredApprovals) -> list[str]:
    """Reminds the administrator of the denial of an earlier version."""
    if not _changed_since_denial(request, stored):
        return []
    answers = stored.answers
    reminder = SUBMITTED_AGAIN if approval_state(request, answers) == "Denied" else AFTER_CHANGE_REQUEST
    note = answers[request.name].note
    return [reminder, printable(f"Your note: {note}")] if note else [reminder]


def _asked_for(request: ApprovalRequest) -> list[str]:
    thresholds = ", ".join(f"{name} {value}" for name, value in request.privacy.items())
    return [
        f"image: {request.image}",
        f"code: {printable(request.code)}",
        f"resources: {request.amounts()}, for at most {request.deadline} s",
        f"thresholds: {thresholds}",
    ]
