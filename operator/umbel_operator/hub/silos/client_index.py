"""Knows which FederatedClients each job has.

A hub may have tens of thousands of FederatedClients. To list those of one job, the API server would have to look at all
of them. So one watch of their metadata serves all jobs.
"""

import asyncio
from sys import intern
from typing import Protocol

from umbel_operator.api import names
from umbel_operator.hub.cache.staleness import ClientName
from umbel_operator.hub.cache.trim import resource_version
from umbel_operator.hub.observed import Object
from umbel_operator.kube import FEDERATED_CLIENT, Kube


class ClientChanged(Protocol):
    """A function that is told about each change of a job's FederatedClients."""

    def __call__(self, uid: str, name: ClientName, version: int | None) -> None:
        """Reports a change to a FederatedClient.

        Args:
            uid: The job's uid.
            version: The client's resource version, None if it was deleted, or 0 if the version is unknown.
        """


class ClientIndex:
    """An index of the FederatedClients by the job to which they belong."""

    def __init__(self, kube: Kube, changed: ClientChanged) -> None:
        self._kube = kube
        self._changed = changed
        self._owners: dict[ClientName, str] = {}
        self._by_job: dict[str, set[ClientName]] = {}
        self._read = asyncio.Event()

    def jobs(self) -> frozenset[str]:
        """Returns the uids of the jobs that have FederatedClients."""
        return frozenset(self._by_job)

    def of(self, uid: str) -> frozenset[ClientName]:
        return frozenset(self._by_job.get(uid, ()))

    async def ready(self) -> None:
        """Returns once all clients have been listed. Before that, a client that is not found here may still exist."""
        await self._read.wait()

    async def run(self) -> None:
        async for change, item in self._kube.watch(FEDERATED_CLIENT, selector=names.JOB_UID, metadata_only=True):
            if change == "SYNCED":
                self._read.set()
            else:
                self.update(change, item)

    def update(self, change: str, item: Object) -> None:
        meta = item["metadata"]
        name = (meta["namespace"], meta["name"])
        uid = intern((meta.get("labels") or {}).get(names.JOB_UID, ""))  # one string for all clients of a job
        before = self._owners.get(name)
        if before is not None and (change == "DELETED" or before != uid):
            self._remove(before, name)
        if change != "DELETED":
            self._owners[name] = uid
            self._by_job.setdefault(uid, set()).add(name)
            self._changed(uid, name, resource_version(item))

    def _remove(self, uid: str, name: ClientName) -> None:
        self._owners.pop(name, None)
        clients = self._by_job.get(uid, set())
        clients.discard(name)
        if not clients:
            self._by_job.pop(uid, None)
        self._changed(uid, name, None)
