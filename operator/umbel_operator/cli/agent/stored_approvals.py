"""How the commands of a silo's administrator read requests, answers and series, and find the request that is meant."""

import datetime
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass
from functools import partial

import click

from umbel.errors import CliError
from umbel_operator.agent.approvals.counting import covering
from umbel_operator.agent.approvals.shown import ShownRequests
from umbel_operator.agent.audit import chain, entries
from umbel_operator.agent.decisions.series import JobSeries, read_series
from umbel_operator.agent.decisions.site_approvals import listed_digests, with_site_approval
from umbel_operator.agent.settings.site import SiteFile
from umbel_operator.agent.storage import audit_record
from umbel_operator.agent.storage.approvals import SERIES, ApprovalStore, Documents
from umbel_operator.agent.storage.audit_parts import read_if_allowed
from umbel_operator.agent.storage.silo_storage import SiloStorage
from umbel_operator.agent.values.answers import Answers, approval_state, read_answers
from umbel_operator.agent.values.request import ApprovalRequest, read_requests
from umbel_operator.agent.values.unrecorded import SiloDecision, read_decisions, with_decisions
from umbel_operator.cli.agent.agent_state import AgentState

TRIES = 5
BUSY = "another user is changing approvals at the same time; review the request and try again"


@dataclass(frozen=True, slots=True)
class StoredApprovals:
    """What one store held when it was read. The agent of each hub has its own. The properties raise CliError."""

    store: ApprovalStore
    documents: Documents

    @classmethod
    async def read(cls, store: ApprovalStore) -> StoredApprovals:
        return cls(store, await store.read())

    @property
    def requests(self) -> dict[str, ApprovalRequest]:
        try:
            return read_requests(self.documents.requests)
        except ValueError as error:
            raise CliError(
                f"the agent's requests cannot be read: {error}; is the agent running a different version?"
            ) from None

    @property
    def answers(self) -> Answers:
        return _given(
            partial(read_answers, until_changed=self.documents.until_changed), self.documents.answers, "answers"
        )

    @property
    def series(self) -> list[JobSeries]:
        return _given(read_series, self.documents.series, "series")

    async def write(
        self, document: str, text: str, decisions: Sequence[SiloDecision], *, until_changed: str = ""
    ) -> bool:
        """Replaces the answers or the series, and keeps the decisions behind that for the audit record. Returns False
        if somebody else was faster."""
        before = self.documents.series if document == SERIES else self.documents.answers
        update = partial(with_decisions, new=decisions, receipts=self.documents.receipts)
        return await self.store.write_answers(text, before, document, update, until_changed=until_changed)

    def answers_for(self, request: ApprovalRequest, site: SiteFile) -> Answers:
        """Includes an approval through the site file or a series, once the agent has applied it."""
        digests = [digest for digest in listed_digests(request, site) if digest != request.fingerprint]
        if request.approved_in_site_file:
            digests.append(request.fingerprint)
        answers = with_site_approval(request, self.answers, digests)
        for series in covering(request, answers, self.series if request.series else (), site):
            if series.name == request.series:
                return {request.name: series.answer(request)}
        return answers


def stored_requests(state: AgentState) -> list[tuple[ApprovalRequest, StoredApprovals]]:
    """Returns every stored request, each with the approvals that hold it.

    Raises:
        CliError: If the approvals cannot be read.
    """

    async def work(stores: Sequence[ApprovalStore]) -> list[StoredApprovals]:
        return [await StoredApprovals.read(store) for store in stores]

    return [(request, stored) for stored in with_stores(work, state) for request in stored.requests.values()]


def read_record_if_allowed(state: AgentState) -> list[chain.Entry] | None:
    """Returns the entries of the audit record, or None. Somebody who only approves jobs may not read it."""
    try:
        return chain.read(state.run(lambda storage: storage.record.parts())).entries
    except CliError:
        return None


def named(name: str, requests: Iterable[ApprovalRequest]) -> ApprovalRequest | None:
    """Finds a request by its own name, by its job's, or by NAMESPACE/JOB. Raises CliError if that is ambiguous."""
    requests = list(requests)
    by_request_name = [request for request in requests if request.name == name]
    if by_request_name:
        return by_request_name[0]
    by_job_name = [request for request in requests if name in request.job_names]
    if len(by_job_name) > 1:
        raise CliError(
            f"{name}: several jobs have this name; specify one of {', '.join(one.name for one in by_job_name)}"
        )
    return by_job_name[0] if by_job_name else None


def found_in(name: str, known: Sequence[StoredApprovals]) -> tuple[StoredApprovals, ApprovalRequest]:
    """Returns the request that ``name`` refers to, and the approvals that hold it.

    Raises:
        CliError: If no request or more than one request has that name.
    """
    pairs = [(stored, request) for stored in known for request in stored.requests.values()]
    meant = named(name, (request for _, request in pairs))
    if meant is None:
        remedy = "`umbel agent pending --all` lists them, and `umbel agent audit` the jobs that the policy refuses"
        raise CliError(f"{name}: no such request; {remedy}")
    return next(pair for pair in pairs if pair[1] is meant)


def chosen(
    name: str, known: Sequence[StoredApprovals], state: AgentState, digest: str | None
) -> tuple[StoredApprovals, ApprovalRequest]:
    """Like `found_in`, for an approval: the request has to be the one that the administrator has seen."""
    stored, request = found_in(name, known)
    if digest is not None and len(digest) != len(request.fingerprint):
        raise CliError(
            f"--digest: specify all {len(request.fingerprint)} characters, as `umbel agent show` prints them"
        )
    if digest is not None and request.fingerprint != digest:
        raise CliError(f"{name}: the digest does not match; `umbel agent show` shows the current request")
    if digest is None and ShownRequests(state.folder).changed(request, name):
        words = "the request has changed since `umbel agent pending` showed it; review it again before approving"
        if approval_state(request, stored.answers) == "Denied":
            words += ". `umbel agent pending --all` lists denied jobs too"
        raise CliError(f"{name}: {words}")
    return stored, request


def with_stores[Result](work: Callable[[Sequence[ApprovalStore]], Awaitable[Result]], state: AgentState) -> Result:
    if state.site.policy.approval == "Auto":
        raise CliError("policy.approval is Auto, so jobs need no approval; set it to Manual to review jobs")

    async def run(storage: SiloStorage) -> Result:
        stores = await storage.find_all_approvals()
        if storage.if_no_requests and not state.found and not (await stores[0].read()).requests:
            click.echo(f"umbel: {storage.if_no_requests}", err=True)
        return await work(stores)

    return state.run(run)


def record_decisions(state: AgentState) -> None:
    """Writes the stored decisions into the audit record, if this user may. Otherwise the agent or `uninstall` does."""

    async def record(storage: SiloStorage) -> None:
        if await read_if_allowed(storage.record) is not None:
            for store in await storage.find_all_approvals():
                decisions = read_decisions((await store.read()).unrecorded)
                await audit_record.append(storage.record, map(entries.of_decision, decisions))

    try:
        state.run(record)
    except CliError as error:
        words = "your decision is in effect, and the agent or `uninstall` will write it into the audit record"
        click.echo(f"umbel: {words}, which now fails: {error}", err=True)


def now() -> str:
    return datetime.datetime.now(datetime.UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def _given[Result](read: Callable[[str], Result], text: str, what: str) -> Result:
    try:
        return read(text)
    except ValueError as error:
        place = f"approvals/{what}.json in the state directory, or all of the silo's ConfigMaps umbel-{what}-…"
        raise CliError(f"the {what} given so far cannot be read: {error}; remove {place}, and answer again") from None
