"""Sees to it that clients whose approval was withdrawn have ended, whether or not an agent runs.

Each function returns what still runs at its ``deadline``, a time of the monotonic clock.
"""

import asyncio
import contextlib
import os
import time
from collections.abc import Collection
from http import HTTPStatus
from pathlib import Path

from umbel.common import files
from umbel_operator import kube
from umbel_operator.agent.audit import entries
from umbel_operator.agent.backends.base import Backend
from umbel_operator.agent.backends.kubernetes.backend import KubernetesBackend
from umbel_operator.agent.backends.kubernetes.diagnosis import rounds_until_stopped
from umbel_operator.agent.backends.selection import local_backend
from umbel_operator.agent.decisions.reconcile import plan_stop
from umbel_operator.agent.settings.site import SiteFile
from umbel_operator.agent.storage.audit_record import AuditRecord
from umbel_operator.agent.storage.directory import AGENT_LOCK, ClientFolder, DirectoryError, StateDirectory
from umbel_operator.agent.storage.in_namespace import NamespaceStorage
from umbel_operator.agent.storage.locks import is_locked
from umbel_operator.agent.trials.on_demand import remove_snapshots_of
from umbel_operator.agent.values.backend_error import BackendError
from umbel_operator.agent.values.federatedclient import CLIENT, JOB_UID, SILO
from umbel_operator.agent.values.request import ApprovalRequest

POLL_SECONDS = 0.5
SLURM_SECONDS = 2.5  # looks that are closer together would repeat a signal more often
SPARE_SECONDS = 120.0  # for the agent to notice, and for the backend to kill what is left


def usual_timeout(site: SiteFile) -> float:
    grace = site.slurm.term_seconds if site.slurm else site.process.grace_seconds if site.process else 0
    return grace + SPARE_SECONDS


async def stop_local_clients(state_dir: Path, site: SiteFile, names: Collection[str], deadline: float) -> list[str]:
    """Waits for the agent to stop the clients, and takes its place while none runs. Raises BackendError or OSError."""
    directory = StateDirectory(state_dir)
    if not files.is_dir(directory.path / "clients"):
        return []
    backend = local_backend(site, directory)
    # Another user, also root, has another engine and another queue, and must not run what the agent's files name.
    is_owner = directory.path.stat().st_uid == os.geteuid()
    while True:
        has_agent = is_locked(directory.path / AGENT_LOCK)
        if is_owner and not has_agent:
            # The lock is held for one step only, so that an agent can start meanwhile.
            with contextlib.suppress(DirectoryError), contextlib.closing(directory):
                directory.hold()
                await _take_step(backend, site, names)
        # The record of a start is removed only after everything of it has ended.
        running = [folder for name in names for folder in directory.of(name) if folder.start is not None]
        if not (is_owner or has_agent):
            remedy = "which only the agent's user can stop while no agent runs"
            return [f"{_describe(folder, site)}, {remedy}" for folder in running]
        if not running or time.monotonic() >= deadline:
            return [_describe(folder, site) for folder in running]
        await asyncio.sleep(SLURM_SECONDS if site.slurm else POLL_SECONDS)


async def stop_pods(storage: NamespaceStorage, requests: Collection[ApprovalRequest], deadline: float) -> list[str]:
    """Deletes the clients' Deployments if this user may, and waits for their pods. Raises ApiError or AccessError."""
    api = storage.api
    namespace = storage.namespace
    site = storage.site
    selector = f"{SILO}={site.silo},{CLIENT}"
    uids = {request.uid for request in requests}
    rounds_sent: dict[str, dict[str, str]] = {}  # by the name of each client that has run

    async def list_own(kind: kube.Kind) -> list[kube.Object]:
        listed = await api.list(kind, namespace, selector=selector)
        return [obj for obj in listed if obj["metadata"]["labels"].get(JOB_UID) in uids]

    async def watch_rounds() -> None:
        """A deleted pod shows its last message only to a watch."""
        async for _, pod in api.watch(kube.POD, namespace, selector=selector):
            if pod and (name := pod["metadata"]["labels"][CLIENT]) in rounds_sent:
                rounds_sent[name] = rounds_until_stopped([pod], rounds_sent[name])

    pods = await list_own(kube.POD)
    watching = asyncio.create_task(watch_rounds())
    try:
        while (deployments := await list_own(kube.DEPLOYMENT)) or pods:
            for obj in (*deployments, *pods):
                rounds_sent.setdefault(obj["metadata"]["labels"][CLIENT], {})
            for deployment in deployments:
                await _delete_if_allowed(api, namespace, deployment)
            if time.monotonic() >= deadline:
                return [f"{obj['kind']} {namespace}/{obj['metadata']['name']}" for obj in (*deployments, *pods)]
            await asyncio.sleep(POLL_SECONDS)
            pods = await list_own(kube.POD)
    finally:
        watching.cancel()
        await asyncio.gather(watching, return_exceptions=True)

    # Keys and snapshots go too. Without the rights for that, the agent removes them.
    with contextlib.suppress(kube.ApiError):
        await remove_snapshots_of(api, namespace, site.silo, uids)
    with contextlib.suppress(BackendError):
        await _take_step(KubernetesBackend(api, namespace, site.silo), site, rounds_sent)
        if any(rounds_sent.values()):
            record = AuditRecord(storage.record)
            record.note(*(entry for name, rounds in rounds_sent.items() for entry in entries.stopped(name, rounds)))
            await record.saved()
    return []


async def _take_step(backend: Backend, site: SiteFile, names: Collection[str]) -> None:
    for name in names:
        await backend.execute(plan_stop(await backend.observe(name, None, site)))


async def _delete_if_allowed(api: kube.Kube, namespace: str, deployment: kube.Object) -> None:
    try:
        await api.delete(kube.DEPLOYMENT, deployment["metadata"]["name"], namespace, uid=deployment["metadata"]["uid"])
    except kube.ApiError as error:
        if error.status != HTTPStatus.FORBIDDEN:
            raise


def _describe(client: ClientFolder, site: SiteFile) -> str:
    if client.start is not None and site.slurm is not None:
        return f"the Slurm job {client.start.job or 'that was just submitted'} of {client.owner.client}"
    return f"the {'container' if site.container else 'process'} of {client.owner.client} in {client.folder}"
