"""Holds one reconcile's snapshot of a job, from which the Kubernetes objects and the job status are built."""

from dataclasses import dataclass

from umbel.job import FederatedJob
from umbel.manifest.attendance import awaits_every_silo
from umbel.status.reasons import APPROVAL_OUTDATED
from umbel_operator.api import names
from umbel_operator.api.job_results import ModelStatus
from umbel_operator.api.job_status import FederatedJobStatus
from umbel_operator.hub.manifests.common import JobIdentity
from umbel_operator.hub.observed import Object, Observed
from umbel_operator.hub.planning.admission import JobAdmission
from umbel_operator.hub.planning.job_stage import JobStage
from umbel_operator.hub.planning.participants import SiloStatus
from umbel_operator.hub.planning.silence import Silence, find_silence
from umbel_operator.hub.settings import HubSettings


@dataclass(frozen=True, slots=True)
class JobView:
    """A job together with everything that one reconcile has derived about it.

    Attributes:
        obj: The job as a raw Kubernetes object.
        before: The job's stored status.
        job: The parsed job.
        url: The address at which silos reach the server, or None if there is none yet.
        model: The newest released model, as the status describes it.
        admission: The admission decision, or None for a job that is suspended or over.
        late_edits: The fields that were edited after the job's end. ``job`` has their earlier values.
    """

    obj: Object
    before: FederatedJobStatus
    identity: JobIdentity
    job: FederatedJob
    observed: Observed
    settings: HubSettings
    stage: JobStage
    silos: list[SiloStatus]
    url: str | None
    model: ModelStatus | None
    now: float
    admission: JobAdmission | None = None
    late_edits: tuple[str, ...] = ()

    @property
    def members(self) -> frozenset[str]:
        return frozenset(silo.participant.name for silo in self.silos if silo.member)

    @property
    def awaited_members(self) -> frozenset[str]:
        """The server's members. A silo whose agent holds its client back until an edit is approved is only away."""
        outdated = (silo.participant.name for silo in self.silos if silo.reason == APPROVAL_OUTDATED)
        return self.members.union(outdated if awaits_every_silo(self.job) else ())

    @property
    def silence(self) -> Silence | None:
        """The state of a server that has started but does not respond; otherwise None."""
        return find_silence(self.before, self.observed, self.now) if self.stage.server_runs else None

    def client(self, silo: str) -> str:
        """Returns the name of the silo's FederatedClient."""
        return names.client(self.settings.trust_domain, self.identity.namespace, self.identity.name, silo)
