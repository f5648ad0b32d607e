"""A silo's storage on one machine or with Slurm: the agent's state directory."""

from collections.abc import Sequence
from pathlib import Path

from umbel.errors import CliError
from umbel_operator.agent.storage.approvals import ApprovalStore, FolderStore
from umbel_operator.agent.storage.audit_parts import RecordFolder, RecordStore
from umbel_operator.agent.storage.client_files import ClientChoice, FilesInFolder
from umbel_operator.agent.storage.directory import StateDirectory
from umbel_operator.agent.storage.membership import FileStore, MembershipStore
from umbel_operator.agent.storage.privacy import DocumentFolder, PrivacyFolder, PrivacyStore
from umbel_operator.agent.storage.trial_models import ModelFolders
from umbel_operator.agent.storage.trial_results import AloneResult


class FolderStorage:
    """A `SiloStorage` in ``folder``."""

    if_no_requests = ""

    def __init__(self, folder: Path) -> None:
        self.folder = folder.expanduser()
        self.directory = StateDirectory(folder)
        self.approvals: ApprovalStore = FolderStore(folder)
        self.membership: MembershipStore = FileStore(folder)
        self.record: RecordStore = RecordFolder(folder)
        self.privacy: PrivacyStore = PrivacyFolder(folder)

    async def find_all_approvals(self) -> Sequence[ApprovalStore]:
        if not any((self.folder / name).exists() for name in ("agent.lock", "approvals")):
            words = "no agent has run there; start the silo's agent, or specify its state directory"
            raise CliError(f"--state-dir {self.folder}: {words}")
        return [self.approvals]

    def trial_result(self, job: str) -> AloneResult:
        return AloneResult(DocumentFolder(self.folder / "alone"), job)

    def trial_models(self, job: str) -> ModelFolders:
        return ModelFolders(self.folder, job)

    def client_files(self, choice: ClientChoice) -> FilesInFolder:
        return FilesInFolder(self.directory, choice)
