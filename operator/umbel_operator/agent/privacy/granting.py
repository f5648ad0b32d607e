"""Allows a job with terms to start: debits the dataset's ledger, and then creates the client's `PrivacyFile`.

The client counts in its state what it has released. With a new state it would count from zero, so a grant is valid for
only one state.
"""

import time
from dataclasses import dataclass, replace

from umbel.privacy.endorsement import endorse
from umbel.privacy.terms import JobTerms, NoiseTerms, PrivacyFile
from umbel.status import reasons
from umbel_operator import kube
from umbel_operator.agent.audit.entries import needs_pruned_state, of_ledgers
from umbel_operator.agent.decisions import terms as job_terms
from umbel_operator.agent.decisions.ledger import Debit, Grants, Ledger, ledger_name, rounded_up
from umbel_operator.agent.decisions.policy import (
    TO_BE_ASKED,
    Decision,
)
from umbel_operator.agent.settings.privacy import DatasetBudget
from umbel_operator.agent.settings.site import SiteFile
from umbel_operator.agent.storage.audit_record import AuditRecord
from umbel_operator.agent.storage.privacy import DamagedRecord, PrivacyStore, signing_key, update_grants
from umbel_operator.agent.storage.shared_trials import find_fitting
from umbel_operator.agent.values.backend_error import BackendError
from umbel_operator.agent.values.federatedclient import FederatedClient, JobReference
from umbel_operator.agent.values.managed_client import ManagedClient
from umbel_operator.api.digest import digest
from umbel_operator.kube.kubeconfig import AccessError
from umbel_operator.service import logs

POLL_SECONDS = 10.0  # a refused job starts this soon after the administrator has opened the ledger


@dataclass(frozen=True, slots=True)
class PrivacyClaim:
    """A job's claim on the silo. Pure.

    Attributes:
        state: See `ManagedClient.state_id`.
    """

    client: FederatedClient
    terms: JobTerms
    site: SiteFile
    state: str

    def refusal(self, grants: Grants) -> Decision | None:
        if grants.states.get(self._job_key, self.state) != self.state:
            return Decision(reasons.STATE_LOST, "the state with which it was started is gone")
        budget = self.site.datasets[self.client.dataset].budget
        ledger = self.ledger(grants)
        if budget is None:
            return None
        if ledger is None:
            return Decision(
                reasons.BUDGET_SPENT, f"{self.client.dataset} has no ledger; see `umbel agent ledger --help`"
            )
        if self._debit_key in ledger.debits or ledger.has_room(budget, self._cost(ledger)):
            return None
        epsilon = rounded_up(ledger.epsilon(budget.delta, self._cost(ledger)))
        return Decision(
            reasons.BUDGET_SPENT, f"{self.client.dataset} would be at ε {epsilon}, at most {budget.epsilon:g}"
        )

    def granted(self, grants: Grants, now: float) -> Grants:
        """Changes nothing if the claim is refused, is put off, or was granted before."""
        if self.refusal(grants) is not None or self.is_put_off(grants):
            return grants
        ledger = self.ledger(grants)
        if ledger is not None and self._debit_key not in ledger.debits:
            debit = Debit(job=_qualified_name(self.client.job), cost=self._cost(ledger), time=now)
            grants = grants.with_ledger(self._ledger_name, ledger.debited(self._debit_key, debit))
        return grants.with_state(self._job_key, self.state)

    def is_put_off(self, grants: Grants) -> bool:
        """Whether the debit waits for the job's preflight."""
        ledger = self.ledger(grants)
        may_wait = self.client.preflight and not self.terms.program
        return may_wait and ledger is not None and self._debit_key not in ledger.debits

    def ledger(self, grants: Grants) -> Ledger | None:
        return grants.ledgers.get(self._ledger_name)

    @property
    def _ledger_name(self) -> str:
        budget = self.site.datasets[self.client.dataset].budget
        return "" if budget is None else ledger_name(self.client.dataset, budget)

    @property
    def _job_key(self) -> str:
        return job_key(self.client.name, self.client.job.uid)

    @property
    def _debit_key(self) -> str:
        """The key of this job's debit in the ledger. The hub chooses uids, so a job with a known uid but other noise
        settings gets another key, and is debited again."""
        return digest([self._job_key, self.state, repr(self.terms.noise)])

    def order(self, ledger: Ledger) -> float:
        return ledger.order_for(*self._noise_and_budget)

    def _cost(self, ledger: Ledger) -> float:
        return ledger.cost_of(*self._noise_and_budget)

    @property
    def _noise_and_budget(self) -> tuple[NoiseTerms, DatasetBudget]:
        assert self.terms.noise is not None, "the policy refuses such a job on a dataset with a budget"
        budget = self.site.datasets[self.client.dataset].budget
        assert budget is not None, "only a dataset with a budget has a ledger"
        return self.terms.noise, budget


def job_key(client: str, uid: str) -> str:
    """Returns the key of a job in `Grants.states`.

    Args:
        client: The name of the job's FederatedClient.
    """
    return digest([client, uid])


async def grant(
    store: PrivacyStore,
    client: FederatedClient,
    site: SiteFile,
    decision: Decision,
    managed: ManagedClient,
    record: AuditRecord | None = None,
) -> tuple[Decision, str]:
    """Applies the ledger to a decision of the policy.

    Args:
        record: The audit record, which receives the debits and restores any debits that a ledger has lost.

    Returns:
        The decision, and the text of the client's `PrivacyFile`, which is "" while the client must not start.

    Raises:
        BackendError: If the privacy records cannot be read or written.
    """
    if decision.reason not in TO_BE_ASKED:
        return decision, ""
    if record is not None and needs_pruned_state(record.known(), client):
        return Decision(reasons.STATE_LOST, "`umbel agent prune` has removed the state that it needs"), ""
    try:
        if client.continues is not None and await _was_debited(store, record, client.continues):
            return Decision(
                reasons.CONTINUING_NOT_ALLOWED, f"{client.continues.name} has used a dataset with a budget"
            ), ""
        if not client.terms:
            return decision, ""
        if managed.runs and record is not None and not await record.saved():
            client = replace(client, preflight=True)  # a debit that was put off waits for the record, as a start does
        claim = PrivacyClaim(client, job_terms.read(client.terms), site, managed.state_id)
        starts = decision.allowed and bool(claim.state) and (managed.runs or client.desired == "Running")

        def change(stored: Grants) -> Grants:
            complete = stored if record is None else record.completed(stored)
            return claim.granted(complete, time.time()) if starts else complete

        grants = await update_grants(store, change)
        if record is not None:
            record.note(*of_ledgers(grants))
        refusal = claim.refusal(grants)
        if refusal is not None:
            return Decision(refusal.reason, refusal.detail, POLL_SECONDS), ""
        if not starts:
            return decision, ""
        return decision, await _make_privacy_file(store, claim, grants, managed)
    except (OSError, kube.ApiError, AccessError, DamagedRecord) as error:
        logs.error("the silo's ledgers or its key cannot be used", client=client.name, error=str(error))
        message = "the silo's agent cannot use its ledgers or its key; see the agent's log"
        raise BackendError(reasons.LEDGER_UNREADABLE, message, temporary=True) from None


async def _was_debited(store: PrivacyStore, record: AuditRecord | None, job: JobReference) -> bool:
    """Whether the earlier job was debited from a ledger. A job that continues it could release its state without being
    debited itself."""
    stored = await update_grants(store, lambda unchanged: unchanged)
    ledgers = (stored if record is None else record.completed(stored)).ledgers.values()
    return any(debit.job == _qualified_name(job) for ledger in ledgers for debit in ledger.debits.values())


def _qualified_name(job: JobReference) -> str:
    return f"{job.namespace}/{job.name}"


async def _make_privacy_file(store: PrivacyStore, claim: PrivacyClaim, grants: Grants, managed: ManagedClient) -> str:
    client = claim.client
    terms = claim.terms
    key = managed.key
    ledger = claim.ledger(grants)
    if key is None:
        return ""
    pins = claim.site.policy.privacy.pins
    peers = None
    endorsement = ""
    if terms.secure_aggregation:
        peers = None if pins is None else {name: pins[name] for name in terms.silos if name != client.silo}
        endorsement = endorse(await signing_key(store), client.job.uid, terms.digest, client.silo, key.public_key())
    table = claim.site.datasets[client.dataset].table
    settings = {} if table is None else table.for_client(terms.analysis, terms.preparation)
    order = None if ledger is None else claim.order(ledger)
    declared_loss = claim.site.policy.privacy.declared_loss
    approved = PrivacyFile(
        terms=terms,
        peers=peers,
        endorsement=endorsement,
        ledger_order=order,
        table=settings,
        declared_loss=declared_loss,
        undebited=claim.is_put_off(grants),
    )
    return approved.with_trials(await find_fitting(store, client, terms)).text
