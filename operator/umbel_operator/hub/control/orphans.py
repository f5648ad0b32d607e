"""Deletes FederatedClients whose job does not exist any more.

They are left behind if somebody removes a job's finalizer while no operator runs, or if the last write of an operator
that was killed arrives after the next operator has cleaned up.
"""

import asyncio
from collections.abc import Callable, Collection

from umbel_operator.api import names
from umbel_operator.hub.silos.client_index import ClientIndex
from umbel_operator.kube import FEDERATED_CLIENT, FEDERATED_JOB, ApiError, Kube
from umbel_operator.kube.kubeconfig import AccessError
from umbel_operator.service import logs

SWEEP_SECONDS = 300.0


async def keep(kube: Kube, clients: ClientIndex, living: Callable[[], Collection[str]]) -> None:
    """Deletes orphaned FederatedClients at regular intervals, forever.

    Args:
        living: Returns the uids of the jobs that are known to exist. The API server is asked about all other jobs.
    """
    await clients.ready()
    while True:
        try:
            await sweep(kube, clients, living())
        except (ApiError, AccessError) as error:
            logs.warning("FederatedClients without a job could not be searched for", error=str(error))
        await asyncio.sleep(SWEEP_SECONDS)


async def sweep(kube: Kube, clients: ClientIndex, living: Collection[str]) -> None:
    """Deletes the FederatedClients of jobs that are gone. A job exists before its clients do, so a job that is not
    listed after its clients were seen is gone, and no other job ever has its uid. Raises ApiError."""
    suspects = clients.jobs().difference(living)
    if not suspects:
        return
    there = {job["metadata"]["uid"] for job in await kube.list(FEDERATED_JOB, metadata_only=True)}
    if suspects - there:  # only the whole object tells the first uid of a restored job
        there = {names.job_uid(job) for job in await kube.list(FEDERATED_JOB)}
    for uid in sorted(suspects - there):
        for namespace, name in sorted(clients.of(uid)):
            live = await kube.get(FEDERATED_CLIENT, name, namespace)
            if live is None or (live["metadata"].get("labels") or {}).get(names.JOB_UID) != uid:
                continue  # a newer job of the same name has its own client there
            logs.info("a FederatedClient is deleted: its job no longer exists", client=name, silo=namespace)
            try:
                await kube.delete(FEDERATED_CLIENT, name, namespace, uid=live["metadata"]["uid"])
            except ApiError as error:  # one silo's namespace must not stop the others
                logs.warning("a FederatedClient was not deleted", client=name, silo=namespace, error=str(error))
