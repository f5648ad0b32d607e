"""Removes what an agent has made in its silo before the agent itself is removed. Retained state stays."""

import asyncio
import contextlib
import os
import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass

from umbel.errors import CliError
from umbel.manifest import document
from umbel.manifest.errors import JobError
from umbel_operator import kube
from umbel_operator.agent.approvals import recording
from umbel_operator.agent.audit import entries
from umbel_operator.agent.backends.base import Backend
from umbel_operator.agent.backends.container.engine import EngineError, ask_abilities
from umbel_operator.agent.backends.kubernetes.backend import KubernetesBackend
from umbel_operator.agent.backends.selection import local_backend
from umbel_operator.agent.confinement import probe_result
from umbel_operator.agent.decisions import reconcile
from umbel_operator.agent.decisions.joining import JoinError
from umbel_operator.agent.join.hub_access import noted_hub_file
from umbel_operator.agent.maintenance.installed_service import remove_service, service_files
from umbel_operator.agent.maintenance.service_managers import ServiceError
from umbel_operator.agent.outlet import outlet_process
from umbel_operator.agent.settings.engines import kind_of
from umbel_operator.agent.settings.site import SiteFile
from umbel_operator.agent.storage.approvals import as_owner
from umbel_operator.agent.storage.audit_record import AuditRecord
from umbel_operator.agent.storage.directory import TRIALS, DirectoryError
from umbel_operator.agent.storage.in_folder import FolderStorage
from umbel_operator.agent.storage.in_namespace import NamespaceStorage
from umbel_operator.agent.storage.silo_storage import SiloStorage
from umbel_operator.agent.trials.folders import remove_abandoned
from umbel_operator.agent.trials.on_demand import remove_abandoned_snapshots
from umbel_operator.agent.values.backend_error import BackendError
from umbel_operator.agent.values.federatedclient import CLIENT, SILO
from umbel_operator.agent.values.unrecorded import SiloDecision, decisions_text
from umbel_operator.kube.helm_release import reason_to_stay
from umbel_operator.kube.scaling import scale_down

POLL_SECONDS = 1.0
UNINSTALLED = "the agent was uninstalled"


@dataclass(frozen=True, slots=True)
class UninstallOrder:
    """What an administrator asks for.

    Attributes:
        deadline: The monotonic time until which to wait for the clients' end.
        say: Prints a result.
        remark: Prints what happens on the way.
        deployment: In a cluster, the agent's Deployment.
        pods: In a cluster, the labels of the agent's pod.
        release: If given, nothing is done unless Helm is uninstalling this release.
    """

    deadline: float
    say: Callable[[str], None]
    remark: Callable[[str], None]
    deployment: str
    pods: str
    release: str


async def uninstall_from_cluster(storage: NamespaceStorage, order: UninstallOrder) -> None:
    """Stops the agent, and removes its clients and its approvals. Raises CliError or ApiError."""
    reason = await reason_to_stay(storage.api, storage.namespace, order.release)
    if reason:
        order.say(reason)
        return
    fault = "" if order.release else await place_fault(storage, order.deployment)
    if fault:
        raise CliError(f"nothing was deleted: {fault}")
    try:
        await stop_agent(storage.api, storage.namespace, order.deployment, order.pods, order.deadline)
        order.say("the agent has stopped")
        await record_decisions(storage)  # so that a denial comes before its client's end
        await remove_clients(storage, order.deadline, order.say)
        await forget(storage, order.say)
    except (TimeoutError, BackendError) as error:
        raise CliError(str(error)) from None


async def uninstall_from_machine(storage: FolderStorage, site: SiteFile, order: UninstallOrder) -> None:
    """Removes the agent's service, its approvals and its clients, and says what stays. Raises CliError."""
    directory = storage.directory
    silo = site.silo
    is_used = any((directory.path / name).is_dir() for name in ("clients", TRIALS))
    if not (is_used or service_files(silo, directory.path)):
        raise CliError(f"--state-dir {storage.folder}: no agent has run there; specify the agent's state directory")
    if directory.path.exists() and directory.path.stat().st_uid != os.geteuid() and not _shares_clients(site):
        remedy = f"run this command as that user, for example after `sudo -iu '#{directory.path.stat().st_uid}'`"
        raise CliError(f"{directory.path}: belongs to another user, whose clients you cannot see; {remedy}")
    try:
        for message in remove_service(silo, directory.path):
            order.remark(message)
        with as_owner(directory.path):
            directory.hold()
        # The approvals go first, so that nothing starts again even if this command is interrupted.
        await forget_approvals(storage, order.say)
        await remove_local_clients(storage, site, order.deadline, order.say)
        remains = describe_remains(storage, site)
        order.say("\n  ".join(["all approvals are removed. These stay:", *remains]))
    except DirectoryError:
        fault = f"{storage.folder}: the agent is running and would restart its clients"
        raise CliError(f"{fault}; stop it first. The clients and approvals are still there") from None
    except (BackendError, EngineError, ServiceError, OSError) as error:
        raise CliError(str(error)) from None
    finally:
        directory.close()


def _shares_clients(site: SiteFile) -> bool:
    """Whether another user, such as root, sees the agent's clients. Otherwise they would count as ended. Docker has one
    daemon for everyone, but each user has a podman, an Apptainer and a queue of their own. Raises CliError."""
    if site.container is None:
        return site.slurm is None
    try:
        # podman may be installed under Docker's name, so the engine itself is asked.
        return kind_of(site.container.program) == "docker" and ask_abilities(site.container.program).kind == "docker"
    except EngineError as error:
        raise CliError(str(error)) from None


async def place_fault(storage: NamespaceStorage, deployment: str) -> str:
    """Returns why this is not the agent's cluster or namespace, or else "". After `helm uninstall --no-hooks`, only
    what the agent has made marks the place."""
    silo = storage.api
    namespace = storage.namespace
    site = storage.site
    owners = await _owners(storage, deployment)
    others = owners - {site.silo}
    if others:
        fault = f"at {silo.access.server}, the agent in {namespace} belongs to silo {min(others)}, not {site.silo}"
        return f"{fault}; specify the correct --context and --namespace"
    if site.silo in owners or await silo.labels(kube.DEPLOYMENT, deployment, namespace) is not None:
        return ""
    for kind in (kube.SECRET, kube.CONFIG_MAP):
        if await silo.list(kind, namespace, selector=f"{SILO}={site.silo}", metadata_only=True):
            return ""
    return (
        f"at {silo.access.server}, the namespace {namespace} has no Deployment {deployment} and no resources of silo "
        f"{site.silo}; specify the agent's --context and --namespace"
    )


async def _owners(storage: NamespaceStorage, deployment: str) -> set[str]:
    """Returns the silos that the chart's site file and the membership name. Objects are called alike in most silos."""
    owners = set()
    for config_map in await storage.api.list(kube.CONFIG_MAP, storage.namespace):
        if config_map["metadata"]["name"] == deployment:
            with contextlib.suppress(KeyError, TypeError, JobError):
                owners.add(document.parse("site.yaml", config_map["data"]["site.yaml"])["silo"])
    with contextlib.suppress(JoinError):
        membership = await storage.membership.load() if storage.hub_secret else None
        if membership is not None:
            owners.add(membership.silo)
    return owners


async def stop_agent(silo: kube.Kube, namespace: str, deployment: str, pods: str, end: float) -> None:
    """Has to come first, because a running agent would make its clients again. Raises TimeoutError."""
    await scale_down(silo, deployment, namespace)
    while await silo.list(kube.POD, namespace, selector=pods):
        if time.monotonic() > end:
            raise TimeoutError(f"the agent's pod ({pods}) still exists and would restart its clients")
        await asyncio.sleep(POLL_SECONDS)


async def record_decisions(storage: SiloStorage) -> list[SiloDecision]:
    """Writes the decisions that no agent has recorded, and returns those that the record does not take."""
    return await recording.record_decisions(await storage.approvals.read(), AuditRecord(storage.record))


async def forget_approvals(storage: SiloStorage, say: Callable[[str], None]) -> None:
    """Deletes the requests, the answers and the series. A decision stays until it is in the audit record, but it
    approves nothing any more."""
    missing = await record_decisions(storage)
    await storage.approvals.delete(decisions_text(missing))
    if missing:
        fault = f"the audit record is full, corrupt or unreachable, and is missing {len(missing)} of your decisions"
        say(f"{fault}; they are kept until you repair the record and run this command or an agent again")


async def forget(storage: NamespaceStorage, say: Callable[[str], None]) -> None:
    """Deletes the requests for approval, their answers, the series, and the renewed access to the hub."""
    await forget_approvals(storage, say)
    if storage.hub_secret:
        await storage.api.delete(kube.SECRET, storage.hub_secret, storage.namespace)


async def remove_clients(storage: NamespaceStorage, end: float, say: Callable[[str], None]) -> None:
    """Removes the clients until only retained state is left, or the time is up, and writes their end into the audit
    record. Those of another hub's agent stay. Raises BackendError."""
    silo = storage.api
    namespace = storage.namespace
    site = storage.site
    backend = KubernetesBackend(silo, namespace, site.silo, storage.hub_secret)
    record = AuditRecord(storage.record)
    initial = await backend.known()
    watching = asyncio.create_task(backend.watch(lambda _: None))  # a deleted pod shows its rounds only to a watch
    try:
        while remaining := await _remaining_clients(silo, namespace, site, backend):
            await _remove_once(backend, remaining, site, record)  # a client's NetworkPolicy can go only after its pod
            if time.monotonic() > end:
                break
            await asyncio.sleep(POLL_SECONDS)
    finally:
        watching.cancel()
        await asyncio.gather(watching, return_exceptions=True)
        await _record_gone(initial, record, say)
    await remove_abandoned_snapshots(silo, namespace, site.silo)
    gave_up = f"timed out waiting for {len(remaining)} of {len(initial)} clients: {', '.join(sorted(remaining))}"
    say(gave_up if remaining else f"{len(initial)} clients removed")


async def remove_local_clients(storage: FolderStorage, site: SiteFile, end: float, say: Callable[[str], None]) -> None:
    """Like `remove_clients`, outside a cluster. The caller holds the directory. Raises BackendError or TimeoutError."""
    directory = storage.directory
    backend = local_backend(site, directory)
    record = AuditRecord(storage.record)
    initial = await backend.known()
    while remaining := await backend.known():
        if time.monotonic() > end:
            raise TimeoutError(f"timed out waiting for {', '.join(sorted(remaining))}; run this command again")
        await _remove_once(backend, remaining, site, record)
        await asyncio.sleep(POLL_SECONDS)
    outlet_process.dismiss(directory)
    remove_abandoned(directory.path)
    await _record_gone(initial, record, say)
    say(f"{len(initial)} clients removed")


def describe_remains(storage: FolderStorage, site: SiteFile) -> Iterator[str]:
    """Yields what stays on a machine after its agent was uninstalled. Raises OSError."""
    directory = storage.directory
    yield f"the audit record, in {storage.record.where}"
    yield f"the ledger of spent privacy and of shared trials, if any, in {storage.privacy.where}"
    if (directory.path / "alone").is_dir():
        yield f"the results and models of trials, in {directory.path / 'alone'}"
    if (directory.path / probe_result.FOLDER).is_dir():
        yield f"the probe's tables, in {directory.path / probe_result.FOLDER}"
    if directory.all():
        yield f"the retained state of jobs, in {directory.path / 'clients'}"
    if site.container is not None:
        yield f"the images that {site.container.program} has pulled"
    for trial in directory.running_trials():
        yield f"{trial}, which runs until you end its `umbel agent try`"
    access = noted_hub_file(directory.path) or storage.membership.where
    deletion = f", and delete {access}" if os.path.exists(access) else ""
    yield f"the silo's membership, if any; to end it, have the hub run `umbel silo remove {site.silo}`{deletion}"
    if site.policy.approval == "Auto":
        yield "the site file, whose `approval: Auto` runs jobs again if somebody starts an agent with it"
    if site.policy.approved_requests:
        yield "the site file, whose `approvedRequests` approve those jobs again if somebody starts an agent with it"


async def _remove_once(backend: Backend, names: Iterable[str], site: SiteFile, record: AuditRecord) -> None:
    """Takes the next step in the removal of each client."""
    for name in names:
        managed = await backend.observe(name, None, site)
        record.note(*entries.stopped(name, managed.rounds_until_stopped))
        await backend.execute(reconcile.plan_removal(managed))


async def _record_gone(names: Iterable[str], record: AuditRecord, say: Callable[[str], None]) -> None:
    record.note(*({"audit": entries.GONE, "name": name, "detail": UNINSTALLED} for name in sorted(names)))
    if not await record.saved():  # which must not keep a silo from leaving
        say("the clients' removal was not written to the audit record, which is full, corrupt or unreachable")


async def _remaining_clients(silo: kube.Kube, namespace: str, site: SiteFile, backend: KubernetesBackend) -> set[str]:
    """Returns the names of the clients that are left, also of those that have only a pod that is ending."""
    pods = await silo.list(kube.POD, namespace, selector=f"{SILO}={site.silo},{CLIENT}")
    with_pods = {pod["metadata"]["labels"][CLIENT] for pod in pods}
    return await backend.known() | (with_pods - await backend.foreign())
