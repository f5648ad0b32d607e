"""What the administrator's commands do with a silo's clients and trials, on a machine or in a cluster."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from http import HTTPStatus
from pathlib import Path
from typing import NamedTuple, Protocol

from umbel_operator import kube
from umbel_operator.agent.audit.chain import Entry
from umbel_operator.agent.backends.kubernetes import manifests
from umbel_operator.agent.backends.slurm.scheduler.slurm import SlurmCommands
from umbel_operator.agent.confinement.in_pod import probe_end
from umbel_operator.agent.confinement.probe_result import MOST_OF_A_JOB, ProbeResult
from umbel_operator.agent.maintenance import stopping
from umbel_operator.agent.maintenance.confinement import latest_result
from umbel_operator.agent.maintenance.uninstall import UninstallOrder, uninstall_from_cluster, uninstall_from_machine
from umbel_operator.agent.settings.site import SiteFile
from umbel_operator.agent.storage import audit_record
from umbel_operator.agent.storage.directory import STATE
from umbel_operator.agent.storage.in_folder import FolderStorage
from umbel_operator.agent.storage.in_namespace import NamespaceStorage
from umbel_operator.agent.trials import on_demand, on_machine
from umbel_operator.agent.trials.folders import trial_folder
from umbel_operator.agent.trials.in_pod import MODEL_FOLDER, run_in_pod
from umbel_operator.agent.trials.on_slurm import run_on_slurm
from umbel_operator.agent.trials.trial import Trial
from umbel_operator.agent.values.client_records import Owner
from umbel_operator.agent.values.federatedclient import JOB_UID, SILO
from umbel_operator.agent.values.request import ApprovalRequest


class TrialEnd(NamedTuple):
    """How a trial has ended."""

    exit_code: int
    is_model_kept: bool


class Workloads(Protocol):
    """A silo's clients and trials, with or without its agent. Its methods raise the errors of `SiloStorage`."""

    async def stop_clients(self, requests: Sequence[ApprovalRequest], deadline: float) -> list[str] | None:
        """Returns what still runs at the ``deadline``, or None if this user may not look. Raises BackendError."""
        ...

    async def run_trial(self, trial: Trial, entry: Entry, has_model: Callable[[], bool]) -> TrialEnd:
        """Writes ``entry`` into the audit record, and then runs the trial.

        Args:
            has_model: Returns whether the trial's output has announced a model.

        Raises:
            CliError, EngineError, BatchError: If the trial cannot be run.
        """
        ...

    async def latest_confinement(self, request: ApprovalRequest, *, exists: bool) -> str:
        """Returns what the probe has seen in the job's containers, or else last of its dataset, or "". ``exists``:
        whether the job does."""
        ...

    async def uninstall(self, order: UninstallOrder) -> None:
        """Stops the agent, and removes its clients and all approvals. Raises CliError."""
        ...


def workloads_beside(storage: FolderStorage | NamespaceStorage, site: SiteFile) -> Workloads:
    return MachineWorkloads(storage, site) if isinstance(storage, FolderStorage) else ClusterWorkloads(storage)


@dataclass(frozen=True, slots=True)
class MachineWorkloads:
    """The `Workloads` that are processes, containers or Slurm jobs."""

    storage: FolderStorage
    site: SiteFile

    async def stop_clients(self, requests: Sequence[ApprovalRequest], deadline: float) -> list[str] | None:
        names = [request.name for request in requests]
        return await stopping.stop_local_clients(self.storage.folder, self.site, names, deadline)

    async def run_trial(self, trial: Trial, entry: Entry, has_model: Callable[[], bool]) -> TrialEnd:
        storage = self.storage
        models = storage.trial_models(trial.client.job.name)
        async with trial_folder(trial, storage.directory) as folder:
            await audit_record.append(storage.record, [entry])
            async with on_demand.on_snapshot_in_folder(trial, folder, storage.record) as with_data:
                code = await self._run_in_folder(with_data, folder)
                is_kept = trial.request.keeps and has_model() and models.keep(trial.client.name, folder / STATE)
                return TrialEnd(code, is_kept)

    async def _run_in_folder(self, trial: Trial, folder: Path) -> int:
        if self.site.slurm is not None:
            return await run_on_slurm(trial, folder, SlurmCommands(cluster=self.site.slurm.cluster))
        if self.site.container is not None:
            return await on_machine.run_in_container(trial, folder)
        return await on_machine.run_as_process(trial, folder)

    async def latest_confinement(self, request: ApprovalRequest, *, exists: bool) -> str:
        owner = Owner(request.name, request.job, request.namespace, request.uid)
        of_job = ProbeResult.of_job(self.storage.folder, owner) if exists else []
        if of_job:
            cut = f"; only the first {MOST_OF_A_JOB} tables were kept" if len(of_job) >= MOST_OF_A_JOB else ""
            return "\n".join([f"This job's own containers{cut}:", *(result.table() for result in of_job)])
        result = latest_result(self.site, self.storage.folder, request.dataset)
        return result.table() if result else ""

    async def uninstall(self, order: UninstallOrder) -> None:
        await uninstall_from_machine(self.storage, self.site, order)


@dataclass(frozen=True, slots=True)
class ClusterWorkloads:
    """The `Workloads` that are pods."""

    storage: NamespaceStorage

    async def stop_clients(self, requests: Sequence[ApprovalRequest], deadline: float) -> list[str] | None:
        try:
            return await stopping.stop_pods(self.storage, requests, deadline)
        except kube.ApiError as error:
            if error.status != HTTPStatus.FORBIDDEN:
                raise
            return None

    async def run_trial(self, trial: Trial, entry: Entry, has_model: Callable[[], bool]) -> TrialEnd:
        storage = self.storage
        await audit_record.append(storage.record, [entry])
        async with on_demand.on_snapshot_in_cluster(
            trial, (storage.api, storage.namespace), storage.record
        ) as with_data:
            return await self._run_with_claim(with_data, has_model)

    async def _run_with_claim(self, trial: Trial, has_model: Callable[[], bool]) -> TrialEnd:
        """Runs the trial in a pod, which for a whole training has a claim for the model."""
        api = self.storage.api
        namespace = self.storage.namespace
        client = trial.client
        claims = self.storage.trial_models(client.job.name)
        template = manifests.state_volume(client, trial.site, namespace)
        if not (trial.request.keeps and await claims.create(client.name, template, trial.tell)):
            return TrialEnd(await run_in_pod(trial, api, namespace), is_model_kept=False)
        with_claim = replace(trial, request=replace(trial.request, model_folder=MODEL_FOLDER))
        try:
            code = await run_in_pod(with_claim, api, namespace)
        finally:
            await claims.settle(client.name, client.image, has_model=has_model())
        return TrialEnd(code, has_model())

    async def latest_confinement(self, request: ApprovalRequest, *, exists: bool) -> str:
        if not exists:  # only the job's own pod has the probe's result
            return ""
        selector = f"{SILO}={self.storage.site.silo},{JOB_UID}={request.uid}"
        pods = await self.storage.api.list(kube.POD, self.storage.namespace, selector=selector)
        ends = (probe_end(pod.get("status") or {}) for pod in pods)
        return max((f"{end.get('finishedAt')}: {end['message']}" for end in ends if "message" in end), default="")

    async def uninstall(self, order: UninstallOrder) -> None:
        await uninstall_from_cluster(self.storage, order)
