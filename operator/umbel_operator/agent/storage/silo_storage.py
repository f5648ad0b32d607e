"""Everything that a silo stores, behind one interface. `in_folder` and `in_namespace` implement it."""

from collections.abc import Sequence
from typing import Protocol

from umbel_operator.agent.storage.approvals import ApprovalStore
from umbel_operator.agent.storage.audit_parts import RecordStore
from umbel_operator.agent.storage.client_files import ClientChoice, KeptFiles
from umbel_operator.agent.storage.membership import MembershipStore
from umbel_operator.agent.storage.privacy import PrivacyStore
from umbel_operator.agent.storage.trial_models import TrialModels
from umbel_operator.agent.storage.trial_results import AloneResult


class SiloStorage(Protocol):
    """The stores of one silo. Getting a store reads nothing; using it raises OSError, ApiError or AccessError.

    A silo has one agent for each hub that it has joined. Each has its own approvals and membership, and those in one
    namespace share the rest.
    """

    approvals: ApprovalStore
    membership: MembershipStore
    record: RecordStore  # the audit record
    privacy: PrivacyStore  # the signing key, the ledgers and the shared trials
    if_no_requests: str  # a hint for a user who finds no requests and may be looking in the wrong place, or ""

    async def find_all_approvals(self) -> Sequence[ApprovalStore]:
        """Returns the approvals of each agent, and at least one. Raises CliError if no agent can have been here."""
        ...

    def trial_result(self, job: str) -> AloneResult:
        """Returns the store for the metrics of the latest whole trial under this job's name."""
        ...

    def trial_models(self, job: str) -> TrialModels:
        """Returns the store for that trial's model."""
        ...

    def client_files(self, choice: ClientChoice) -> KeptFiles:
        """Returns what a job's client has left in the silo."""
        ...
