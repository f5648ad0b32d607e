"""Hands requests for approval to the silo's administrator, and the answers to the workers."""

import asyncio
from collections.abc import Callable, Collection
from dataclasses import replace

from umbel.common.backoff import Backoff
from umbel.status import reasons
from umbel.status.categories import Category
from umbel_operator.agent.approvals import recording
from umbel_operator.agent.audit import approved_images, entries
from umbel_operator.agent.audit.log import Audit
from umbel_operator.agent.decisions.policy import TO_BE_ASKED, Decision
from umbel_operator.agent.decisions.series import JobSeries, read_series
from umbel_operator.agent.decisions.site_approvals import format_entry, listed_digests, with_site_approval
from umbel_operator.agent.settings.site import SiteFile
from umbel_operator.agent.storage.approvals import ApprovalStore, Documents
from umbel_operator.agent.storage.audit_record import AuditRecord
from umbel_operator.agent.values.answers import Answers, ApprovalAnswer, SeriesAnswer, SiteAnswer, read_answers
from umbel_operator.agent.values.backend_error import BackendError
from umbel_operator.agent.values.federatedclient import FederatedClient
from umbel_operator.agent.values.request import ApprovalRequest, read_requests, request_of, requests_text
from umbel_operator.agent.values.unrecorded import read_decisions, receipts_text
from umbel_operator.kube import ApiError
from umbel_operator.kube.kubeconfig import AccessError
from umbel_operator.service import logs

# Seconds after a document could not be read or written.
FIRST_PAUSE = 1.0
LONGEST_PAUSE = 30.0
MOST_APPROVED_IMAGES = 10  # for each repository, so that the list fits into a ConfigMap beside the requests


class ApprovalQueue:
    """The agent's list of requests for approval, with the administrator's answers.

    ``store`` is None if the policy needs no approvals. Each of the administrator's decisions goes into ``record``.

    A request stays in the store as long as its FederatedClient exists, because the administrator's next answer drops
    the approvals of all requests that are gone. For the same reason, an agent that has just started continues with the
    stored requests, and an answered request stays even while the policy refuses its client.
    """

    def __init__(self, store: ApprovalStore | None, audit: Audit, record: AuditRecord | None = None) -> None:
        self.answers: Answers = {}
        self.series: list[JobSeries] = []
        self._store = store
        self._fault = ""  # why the answers were not read
        self._has_answers = store is None  # whether the answers were read once
        self._answers_damaged = False
        self._tried = asyncio.Event()  # set after the first try to read them
        if store is None:
            self._tried.set()
        self._audit = audit
        self._requests: dict[str, ApprovalRequest] = {}
        self._announced: dict[str, str] = {}  # the last fingerprint that was logged as waiting, by the client's name
        self._present: Collection[str] | None = None
        self._changed = asyncio.Event()
        self._record = record
        self._documents = Documents()  # as they were read last
        self._was_read = asyncio.Event()
        self._receipts = ""

    async def wait_for_answers(self) -> None:
        """Returns after the answers were read once, because an approved client must not be stopped before that. Raises
        BackendError if they cannot be read."""
        await self._tried.wait()
        if not self._has_answers:
            message = "the silo's agent cannot read its administrator's answers; see the agent's log"
            raise BackendError(reasons.APPROVALS_UNREADABLE, message, temporary=True)

    def answers_with_site(self, request: ApprovalRequest, site: SiteFile) -> Answers:
        """Returns the answers, including the site file's. That approves nothing while a denial may be unreadable."""
        return with_site_approval(request, self.answers, () if self._answers_damaged else listed_digests(request, site))

    def request(self, name: str) -> ApprovalRequest | None:
        """Returns the last known request of a client. It may be that of an earlier agent."""
        return self._requests.get(name)

    def decided(self, client: FederatedClient, decision: Decision, answer: ApprovalAnswer | None = None) -> None:
        """Logs the decision about a client whose job has not ended, and keeps its request up to date."""
        request = replace(request_of(client), series=answer.series if isinstance(answer, SeriesAnswer) else "")
        if isinstance(answer, SiteAnswer) and answer.fingerprint == request.fingerprint:
            request = replace(request, approved_in_site_file=True)
        if client.desired != "Finished":
            self._audit.decided(request, decision, answer)
            if reasons.category_of(decision.reason) is Category.APPROVAL:
                self._announce(request)
        needs_answer = decision.reason in TO_BE_ASKED and client.desired != "Finished"
        if not needs_answer and client.name not in self.answers and not isinstance(answer, SiteAnswer):
            self._withdraw(client.name)
        elif self._requests.get(client.name) != request:
            self._requests[client.name] = request
            self._changed.set()

    def _announce(self, request: ApprovalRequest) -> None:
        if self._announced.get(request.name) != request.fingerprint:
            self._announced[request.name] = request.fingerprint
            event = "waiting for approval; run `umbel agent approve`, or add the entry to policy.approvedRequests"
            logs.info(event, client=request.name, entry=format_entry(request))

    def client_unreadable(self, name: str, why: str) -> None:
        """Records a client that cannot be read. The administrator cannot be asked about it."""
        self._audit.not_understood(name, Decision(reasons.INVALID_SPEC, why))
        if name not in self.answers:
            self._withdraw(name)

    def client_gone(self, name: str) -> None:
        self._audit.gone(name)
        self._withdraw(name)

    def keep_only(self, present: Collection[str]) -> None:
        """Withdraws the requests of all clients that are not in ``present``, a complete list."""
        self._present = present
        for name in self._requests.keys() - set(present):
            self._withdraw(name)

    def _withdraw(self, name: str) -> None:
        self._announced.pop(name, None)
        if self._requests.pop(name, None) is not None:
            self._changed.set()

    async def read_answers(self, wake: Callable[[], None]) -> None:
        """Runs forever: reads the answers whenever they may have changed, and calls ``wake``. Logs each fault once."""
        if self._store is None:
            await asyncio.Event().wait()
            return
        pauses = Backoff(FIRST_PAUSE, LONGEST_PAUSE)
        while True:
            try:
                async for _ in self._store.changes():
                    self._use_documents(await self._store.read())
                    pauses.reset()
                    wake()
            except (OSError, ApiError, AccessError) as error:
                if self._fault != str(error):
                    self._fault = str(error)
                    logs.error("cannot read the administrator's answers", error=self._fault)
                self._tried.set()
            await asyncio.sleep(pauses.next())

    def _use_documents(self, documents: Documents) -> None:
        if not self._has_answers:
            self._adopt_requests(documents.requests)
        try:
            self.answers = read_answers(documents.answers, documents.until_changed)
            self._answers_damaged = False
        except ValueError as error:
            logs.error("cannot read the administrator's answers; nothing is approved", error=str(error))
            self.answers = {}
            self._answers_damaged = True
        try:
            self.series = read_series(documents.series)
        except ValueError as error:
            logs.error("cannot read the administrator's series; no job is approved through them", error=str(error))
            self.series = []
        if self._record is not None:  # before a worker acts on them, so that each cause comes before its effect
            self._record.note(*map(entries.of_decision, read_decisions(documents.unrecorded)))
        self._documents = documents
        self._was_read.set()
        self._fault = ""
        self._has_answers = True
        self._tried.set()

    async def record_decisions(self) -> None:
        """Runs forever: writes the administrator's decisions into the audit record, and then their receipts."""
        pauses = Backoff(FIRST_PAUSE, LONGEST_PAUSE)
        while True:
            await self._was_read.wait()
            self._was_read.clear()
            documents = self._documents
            if self._record is None:
                continue
            if await recording.record_decisions(documents, self._record):
                self._was_read.set()
                await asyncio.sleep(pauses.next())
                continue
            pauses.reset()
            receipts = receipts_text(read_decisions(documents.unrecorded))
            if receipts != self._receipts:
                self._receipts = receipts
                self._changed.set()

    def _adopt_requests(self, text: str) -> None:
        """Takes over the requests of the agent that ran before. They are written again, because an earlier release
        stored them elsewhere."""
        try:
            before = read_requests(text)
        except ValueError as error:
            logs.warning("cannot read the earlier approval requests; rewriting them", error=str(error))
            return
        self._requests = {**before, **self._requests}
        if before:
            self._changed.set()
        if self._present is not None:
            self.keep_only(self._present)

    async def write_requests(self) -> None:
        """Runs forever: writes the requests into the store whenever they have changed."""
        pauses = Backoff(FIRST_PAUSE, LONGEST_PAUSE)
        while True:
            await self._changed.wait()
            self._changed.clear()
            if self._store is None:
                continue
            approved = await self._list_approved_images()
            try:
                await self._store.write_requests(requests_text(self._requests), self._receipts, approved)
            except (OSError, ApiError, AccessError) as error:
                logs.warning("failed to write the approval requests", error=str(error))
                self._changed.set()
                await asyncio.sleep(pauses.next())
            else:
                pauses.reset()

    async def _list_approved_images(self) -> str:
        """Returns the latest approvals of images from the repositories that the requests name, and the denials of
        the requests' own images."""
        if self._record is None or not self._requests:
            return ""
        await self._record.saved()  # which also reads the record, the first time
        answers = list(approved_images.recorded_answers(self._record.known()))
        repositories = sorted({approved_images.repository_of(request.image) for request in self._requests.values()})
        latest = (approved_images.approved_beside(name, answers)[:MOST_APPROVED_IMAGES] for name in repositories)
        approvals = [answer for approved in latest for answer in reversed(approved)]
        images = sorted({request.image for request in self._requests.values()})
        denials = filter(None, (approved_images.find_denial(image, answers) for image in images))
        return approved_images.answers_text([*approvals, *denials])
