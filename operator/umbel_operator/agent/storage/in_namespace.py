"""A silo's storage in a cluster: the ConfigMaps, Secrets and claims of the agent's namespace."""

from collections.abc import Sequence
from pathlib import Path

from umbel_operator import kube
from umbel_operator.agent.settings.site import SiteFile
from umbel_operator.agent.storage.approvals import ApprovalStore, ConfigMapStore, stores_of
from umbel_operator.agent.storage.audit_parts import RecordSecrets, RecordStore
from umbel_operator.agent.storage.client_files import ClientChoice, FilesOnVolume
from umbel_operator.agent.storage.directory import default_directory
from umbel_operator.agent.storage.membership import FileStore, MembershipStore, SecretStore
from umbel_operator.agent.storage.privacy import DocumentSecret, PrivacySecret, PrivacyStore
from umbel_operator.agent.storage.trial_models import ModelClaims
from umbel_operator.agent.storage.trial_results import ALONE_OF, AloneResult
from umbel_operator.api import names


class NamespaceStorage:
    """A `SiloStorage` in a Kubernetes namespace.

    Args:
        hub_secret: The Secret with one agent's access to its hub. The Secret's name tells the silo's agents apart. An
            agent without this Secret runs outside the cluster, and keeps its membership in ``state_dir``.
    """

    def __init__(
        self, api: kube.Kube, namespace: str, site: SiteFile, hub_secret: str = "", state_dir: Path | None = None
    ) -> None:
        self.api = api
        self.namespace = namespace
        self.site = site
        self.hub_secret = hub_secret
        self.approvals: ApprovalStore = ConfigMapStore(api, namespace, site.silo, hub_secret)
        self.membership: MembershipStore = (
            SecretStore(api, namespace, hub_secret)
            if hub_secret
            else FileStore(state_dir or default_directory(site.silo))
        )
        self.record: RecordStore = RecordSecrets(api, namespace, site.silo)
        self.privacy: PrivacyStore = PrivacySecret(api, namespace, site.silo)
        self.if_no_requests = (
            f"silo {site.silo} has stored no requests in namespace {namespace}; if its agent runs elsewhere, specify "
            "--namespace or --backend"
        )

    async def find_all_approvals(self) -> Sequence[ApprovalStore]:
        return await stores_of(self.api, self.namespace, self.site.silo)

    def trial_result(self, job: str) -> AloneResult:
        silo = self.site.silo
        name = f"umbel-alone-{names.short_hash(silo, job)}"
        return AloneResult(DocumentSecret(self.api, self.namespace, name, {ALONE_OF: silo}), job)

    def trial_models(self, job: str) -> ModelClaims:
        return ModelClaims(self.api, self.namespace, self.site, job)

    def client_files(self, choice: ClientChoice) -> FilesOnVolume:
        return FilesOnVolume(self.api, self.namespace, self.site, self.record, choice)
