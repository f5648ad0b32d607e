"""The loops of all FederatedJobs. The hub's watches report changes here, and the loops that they concern are woken."""

import time

from umbel_operator.api import names
from umbel_operator.hub.cache.staleness import ClientName
from umbel_operator.hub.control.context import HubContext
from umbel_operator.hub.control.loop import JobLoop
from umbel_operator.hub.control.turn_queue import TurnQueue
from umbel_operator.hub.manifests.common import SERVER
from umbel_operator.hub.observed import Object
from umbel_operator.kube import POD, Kube


class JobLoops:
    """The loops of all jobs that this operator reconciles, ``by_uid``."""

    def __init__(self) -> None:
        self.by_uid: dict[str, JobLoop] = {}
        self.turns = TurnQueue(self._wake)

    def _wake(self, uid: str) -> None:
        if uid in self.by_uid:
            self.by_uid[uid].wake()

    def get_or_make(self, obj: Object, context: HubContext) -> JobLoop:
        uid = names.job_uid(obj)
        if uid not in self.by_uid:
            self.by_uid[uid] = JobLoop(obj, context)
        return self.by_uid[uid]

    def offer(self, obj: Object) -> None:
        """Hands a job that a watch has returned to its loop."""
        loop = self.by_uid.get(names.job_uid(obj))
        if loop is not None:
            loop.controller.offer(obj)

    def remove(self, uid: str) -> None:
        self.by_uid.pop(uid, None)
        self.turns.store(uid, None, time.time())

    def client_changed(self, uid: str, name: ClientName, version: int | None) -> None:
        """Passes a change of a FederatedClient on to the loop of its job.

        Args:
            uid: The uid of the client's job.
            version: As in `JobLoop.client_changed`.
        """
        loop = self.by_uid.get(uid)
        if loop is not None:
            loop.client_changed(name, version)
        if loop is None or not loop.controller.has_planned:
            self.turns.expect(uid, name[0].removeprefix(names.silo_namespace("")), version is not None, time.time())

    def silos_changed(self, silos: set[str]) -> None:
        for loop in self.by_uid.values():
            if loop.uses_any(silos):
                loop.silos_changed(silos)

    def ca_changed(self) -> None:
        for loop in self.by_uid.values():
            loop.wake()

    async def watch_pods(self, kube: Kube) -> None:
        """Watches the pods of all servers, forever. A label names the job."""
        async for change, item in kube.watch(POD, selector=f"{names.COMPONENT}={SERVER}"):
            uid = (item["metadata"].get("labels") or {}).get(names.JOB_UID, "") if change != "SYNCED" else ""
            if uid in self.by_uid:
                self.by_uid[uid].pod_changed(item)
