"""Reaches the silo's decision about one client, and writes it into the audit record.

The policy, the administrator's answer or series, the time limit and the ledger each have a say. It promises:

- A client starts only after its approval and its debit are in the audit record. Nothing else waits for the record, and
  in particular a client can always be stopped.
- A job that would be refused anyway takes no place in a series.
- Each job that was allowed gets an entry for its end, and no decision is recorded after the end.
"""

from dataclasses import dataclass, replace

from umbel.status import reasons
from umbel.status.categories import Category
from umbel_operator.agent.approvals import counting
from umbel_operator.agent.approvals.queue import ApprovalQueue
from umbel_operator.agent.approvals.raised_deadline import Ruling, note_suspension, rule_on
from umbel_operator.agent.audit import entries
from umbel_operator.agent.decisions.policy import Decision
from umbel_operator.agent.privacy.granting import grant
from umbel_operator.agent.settings.site import SiteFile
from umbel_operator.agent.storage.audit_record import AuditRecord, unusable
from umbel_operator.agent.storage.privacy import PrivacyStore
from umbel_operator.agent.values.federatedclient import FederatedClient
from umbel_operator.agent.values.managed_client import ManagedClient
from umbel_operator.agent.values.request import request_of


@dataclass(frozen=True, slots=True)
class Decider:
    """Combines the site file, the approvals and the privacy ledgers into one decision about a client."""

    site: SiteFile
    approvals: ApprovalQueue
    privacy: PrivacyStore
    record: AuditRecord | None

    async def decide(self, client: FederatedClient, managed: ManagedClient, now: float) -> tuple[Decision, str]:
        """Returns the decision, and the text of the client's `PrivacyFile` or "". Raises BackendError."""
        requested, ruling, privacy = await self._decide(client, managed, now)
        waits = reasons.category_of(requested.decision.reason) is Category.APPROVAL and client.desired != "Finished"
        # A job that waits for approval may be covered by an approved series. If so, it is decided anew.
        if waits and await counting.take_place(request_of(client), self.approvals, self.site, self.record):
            requested, ruling, privacy = await self._decide(client, managed, now)
        self.approvals.decided(client, requested.decision, requested.answer)
        record = self.record
        if record is not None:
            await _note_ends(client, managed, record)
            if client.desired != "Finished":
                request = request_of(ruling.client)
                defaults = ruling.client.site_defaults
                record.note(entries.decided(request, ruling.decision, ruling.answer, self.site, site_defaults=defaults))
                if managed.first_started is not None:
                    note_suspension(client, record)
            if not await record.saved() and _is_about_to_start(client, ruling.decision, managed):
                raise unusable()
        return ruling.decision, privacy

    async def _decide(self, client: FederatedClient, managed: ManagedClient, now: float) -> tuple[Ruling, Ruling, str]:
        """Applies the ledger to the two rulings of `rule_on`: the one on the job as the hub asks for it, and the one
        that is in force. Returns both, and the text of the client's `PrivacyFile`."""
        site = self.site
        record = self.record
        requested, ruling = await rule_on(
            client, site, queue=self.approvals, record=record, first_started=managed.first_started, now=now
        )
        starts = _is_about_to_start(client, ruling.decision, managed)
        # `umbel agent prune` writes to the record from another process.
        if record is not None and starts and not await record.saved(read_again=True):
            self.approvals.decided(client, requested.decision, requested.answer)
            raise unusable()
        decision, privacy = await grant(
            self.privacy, requested.client, site, decision=ruling.decision, managed=managed, record=record
        )
        granted = replace(ruling, decision=decision)
        if requested is ruling:
            requested = granted
        return requested, granted, privacy


def _is_about_to_start(client: FederatedClient, decision: Decision, managed: ManagedClient) -> bool:
    return decision.allowed and client.desired == "Running" and not managed.runs


async def _note_ends(client: FederatedClient, managed: ManagedClient, record: AuditRecord) -> None:
    """Notes what the client has reported, and then the ends that no client will report: that of an analysis, of a job
    whose client was not running, and of a job that another of its name has replaced."""
    record.note(*entries.stopped(client.name, managed.rounds_until_stopped))
    if managed.final_round is not None or managed.rounds_sent is not None:
        record.note(entries.ended(request_of(client).stored(), managed.final_round, managed.rounds_sent))
    if await record.saved():  # which also reads the record, the first time
        has_ended = client.desired == "Finished" and not managed.runs
        allowed = entries.without_end(record.known(), client.name)
        record.note(*(entries.ended(job) for job in allowed if has_ended or job["uid"] != client.job.uid))
