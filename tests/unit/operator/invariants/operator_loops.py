"""The hub's operator with its real loops and handlers, and a fake kopf that calls them."""

import asyncio
import copy
from typing import Any
from unittest.mock import patch

import kopf

from umbel.wire import pki
from umbel_operator.api import names
from umbel_operator.hub.ca.hub_ca import HubCA
from umbel_operator.hub.control import handlers, orphans
from umbel_operator.hub.control.context import HubContext
from umbel_operator.hub.control.executor import PlanExecutor
from umbel_operator.hub.control.job_loops import JobLoops
from umbel_operator.hub.settings import HubSettings
from umbel_operator.hub.silos.client_index import ClientIndex
from umbel_operator.hub.silos.silo_registry import SiloRegistry
from umbel_operator.kube import FEDERATED_JOB, Object
from umbel_operator.service.metrics import HubMetrics

from .api import Server
from .cluster import Admin

AUTHORITY = pki.Authority.generate()


class Stopped:
    """Replaces kopf's DaemonStopped."""

    def __init__(self) -> None:
        self.event = asyncio.Event()

    def __bool__(self) -> bool:
        return self.event.is_set()

    async def wait(self) -> None:
        await self.event.wait()


def kopf_handlers(loops: JobLoops, context: HubContext) -> dict[str, Any]:
    """Returns the functions that `handlers.registry` gives to kopf."""
    found: dict[str, Any] = {}

    def taking(name: str, module: Any = kopf.on) -> Any:
        return patch.object(module, name, lambda *_, **__: lambda function: found.setdefault(name, function))

    with taking("daemon", kopf), taking("login"), taking("event"), taking("delete"):
        handlers.registry(loops, context)
    return found


class Hub:
    """One process of the operator."""

    def __init__(self, api: Server, admin: Admin) -> None:
        kube: Any = api
        settings, loops = HubSettings(), JobLoops()
        self._api = api
        silos, clients = SiloRegistry(kube, loops.silos_changed), ClientIndex(kube, loops.client_changed)
        context = HubContext(kube, HubCA(AUTHORITY, settings), silos, clients, settings, HubMetrics("0"), loops.turns)
        context.admin = admin  # type: ignore[assignment]
        context.executor = PlanExecutor(kube, admin, context.settings)  # type: ignore[arg-type]
        self._handlers = kopf_handlers(loops, context)
        self._stopped: dict[str, Stopped] = {}
        self._tasks: set[asyncio.Task[Any]] = set()
        for work in (
            silos.run(),
            clients.run(),
            orphans.keep(kube, clients, loops.by_uid.keys),
            loops.watch_pods(kube),
            self._watch(),
        ):
            self._start(work)

    def _start(self, work: Any) -> asyncio.Task[Any]:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        return task

    async def kill(self) -> None:
        """Kills the process. A call that is on its way may still be carried out."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def faults(self) -> list[BaseException]:
        """Returns the errors with which parts of the process have ended."""
        ended = [task for task in self._tasks if task.done() and not task.cancelled()]
        return [error for task in ended if (error := task.exception()) is not None]

    async def _watch(self) -> None:
        kube: Any = self._api
        async for change, job in kube.watch(FEDERATED_JOB):
            if change == "SYNCED":
                continue
            self._handlers["event"](type=change, body=copy.deepcopy(job))
            if job["metadata"]["uid"] in self._stopped:
                self._heard(job)
            elif change != "DELETED":
                self._start(self._life(job))

    def _heard(self, job: Object) -> None:
        if "deletionTimestamp" in job["metadata"]:
            self._stopped[job["metadata"]["uid"]].event.set()

    async def _life(self, job: Object) -> None:
        """Adds the finalizer, runs the daemon, and calls the handler of a deletion until it succeeds."""
        uid = job["metadata"]["uid"]
        stopped = self._stopped[uid] = Stopped()
        self._heard(job)
        if not stopped:
            await self._finalizers(job, [names.FINALIZER])
            await self._handlers["daemon"](body=copy.deepcopy(job), stopped=stopped)
        while (found := self._found(job)) is not None and names.FINALIZER in found["metadata"].get("finalizers", ()):
            try:
                await self._handlers["delete"](body=copy.deepcopy(found))
            except kopf.TemporaryError as error:
                await asyncio.sleep(error.delay or 1.0)
                continue
            await self._finalizers(found, [])

    def _found(self, job: Object) -> Object | None:
        meta = job["metadata"]
        found = self._api.objects.get(("FederatedJob", meta["namespace"], meta["name"]))
        return found if found is not None and found["metadata"]["uid"] == meta["uid"] else None

    async def _finalizers(self, job: Object, wanted: list[str]) -> None:
        """Writes the finalizers, and tries again until it succeeds, as kopf does."""
        while (found := self._found(job)) is not None:
            if found["metadata"].get("finalizers", []) == wanted:
                return
            self._api.put({**found, "metadata": {**found["metadata"], "finalizers": wanted}})
            if not wanted and "deletionTimestamp" in found["metadata"]:
                self._api.drop(("FederatedJob", found["metadata"]["namespace"], found["metadata"]["name"]))
