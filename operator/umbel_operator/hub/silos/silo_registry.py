"""Knows the hub's silos, and whether their agents are alive.

Two watches serve all jobs: one of the Silo objects, and one of the Leases that the agents renew. A change wakes the
jobs that it may concern. The status of each Silo is written from the same facts.
"""

import asyncio
import contextlib
import time
from collections.abc import Callable
from dataclasses import replace

from umbel_operator.api import names
from umbel_operator.api.conditions import Condition, seconds, timestamp
from umbel_operator.api.parts import to_json
from umbel_operator.api.silo_status import SiloResourceStatus, read_silo_status
from umbel_operator.hub.observed import Object, SiloState
from umbel_operator.hub.planning import agent_reports as reports
from umbel_operator.kube import LEASE, SILO, ApiError, Kube
from umbel_operator.kube.kubeconfig import AccessError
from umbel_operator.service import logs

POLL_SECONDS = 5.0  # how often the Leases are checked for expiry
PAUSE_SECONDS = 1.0  # the least time between two looks at all silos, because a thousand agents renew their Leases
SILENT_SECONDS = 40.0  # must equal the duration of the agent's Lease
HEARTBEAT_SHOWN_SECONDS = 300.0  # the least time between two writes of a Silo's lastHeartbeatTime


class SiloRegistry:
    """The operator's view of all Silos and of their agents' heartbeats.

    ``changed`` is called with the names of silos whose changes matter to jobs.
    """

    def __init__(self, kube: Kube, changed: Callable[[set[str]], None]) -> None:
        self._kube = kube
        self._report = changed
        self._silos: dict[str, Object] = {}
        self._leases: dict[str, Object] = {}  # by namespace
        self._known: dict[str, SiloState] = {}  # each silo's state as it was last reported
        self._silos_read = asyncio.Event()
        self._leases_read = asyncio.Event()
        self._changed = asyncio.Event()

    @property
    def silos(self) -> dict[str, SiloState]:
        return self._known

    @property
    def objects(self) -> list[Object]:
        return list(self._silos.values())

    async def ready(self) -> None:
        """Returns once every Silo and Lease has been listed. Before that, a silo that is not found here may still
        exist."""
        await self._silos_read.wait()
        await self._leases_read.wait()
        self._update(time.time())

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._watch_silos())
            tasks.create_task(self._watch_leases())
            tasks.create_task(self._keep_status())

    async def _watch_silos(self) -> None:
        async for change, item in self._kube.watch(SILO):
            if change == "SYNCED":
                self._silos_read.set()
            elif change == "DELETED":
                self._silos.pop(item["metadata"]["name"], None)
            else:
                self._silos[item["metadata"]["name"]] = _trim_object(item)
            if change != "LISTED":  # a list is followed by SYNCED
                self._update(time.time())
            self._changed.set()

    async def _watch_leases(self) -> None:
        """Keeps track of each agent's latest Lease.

        The silo decides what its Lease contains and how often it changes.
        """
        selector = f"{names.COMPONENT}=agent"
        async for change, item in self._kube.watch(LEASE, selector=selector):
            if change == "SYNCED":
                self._leases_read.set()
                continue
            namespace = item["metadata"]["namespace"]
            if change == "DELETED":
                self._leases.pop(namespace, None)
            else:
                self._leases[namespace] = reports.received(item, self._leases.get(namespace), time.time())
            self._changed.set()

    def _update(self, now: float) -> None:
        """Works out the state of every silo, and reports those that have changed."""
        fresh = {}
        for name, item in self._silos.items():
            try:
                fresh[name] = _build_silo_state(item, self._lease(name), now)
            except Exception:  # a bad Silo or Lease must not stop the others
                logs.error("fault", trace=True, silo=name)
        changed = {name for name in fresh.keys() | self._known.keys() if fresh.get(name) != self._known.get(name)}
        self._known = fresh
        if changed:
            self._report(changed)

    def _lease(self, silo: str) -> Object | None:
        return self._leases.get(names.silo_namespace(silo))

    async def _keep_status(self) -> None:
        await self._silos_read.wait()
        await self._leases_read.wait()
        while True:
            now = time.time()
            self._update(now)
            for name, item in list(self._silos.items()):
                try:
                    after = plan_status(item, self._lease(name), now)
                except Exception:  # a bad Silo or Lease must not stop the others
                    logs.error("fault", trace=True, silo=name)
                    continue
                if after is not None:
                    await self._write(name, after)
            await asyncio.sleep(PAUSE_SECONDS)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(POLL_SECONDS):
                    await self._changed.wait()
            self._changed.clear()

    async def _write(self, name: str, after: SiloResourceStatus) -> None:
        status = to_json(after)
        body = {"apiVersion": SILO.api_version, "kind": SILO.kind, "metadata": {"name": name}, "status": status}
        before = self._silos.get(name)
        with contextlib.suppress(ApiError, AccessError):  # tried again within seconds
            stored = await self._kube.apply_status(body, manager=names.HUB_MANAGER)
            # What the watch has reported meanwhile may be newer than this answer, and would not be reported again.
            if before is not None and self._silos.get(name) is before:
                self._silos[name] = _trim_object(stored)


def _trim_object(item: Object) -> Object:
    meta = {
        key: item["metadata"][key] for key in ("name", "generation", "labels", "annotations") if key in item["metadata"]
    }
    return {"metadata": meta, "spec": item.get("spec") or {}, "status": item.get("status") or {}}


def _last_heartbeat(lease: Object | None) -> float | None:
    renewed = ((lease or {}).get("spec") or {}).get("renewTime")
    return seconds(renewed) if renewed else None


def _build_silo_state(item: Object, lease: Object | None, now: float) -> SiloState:
    spec = item["spec"]
    heartbeat = _last_heartbeat(lease)
    report = reports.report(lease)
    return SiloState(
        name=item["metadata"]["name"],
        labels=item["metadata"].get("labels") or {},
        suspended=bool(spec.get("suspend")),
        allowed_namespaces=tuple(spec.get("allowedNamespaces") or ()),
        datasets=reports.datasets(report),
        alive=None if heartbeat is None else now - heartbeat <= SILENT_SECONDS,
        invited=names.INVITED_UNTIL in (item["metadata"].get("annotations") or {}),
        version=reports.text(report, "version") or "",
        has_pods=reports.text(report, "backend") in (None, "kubernetes"),
        uses_slurm=reports.text(report, "backend") == "slurm",
        max_clients=reports.max_clients(report),
        pauses=report.get("pauses") is True,
    )


def plan_status(item: Object, lease: Object | None, now: float) -> SiloResourceStatus | None:
    """Returns the status to write for a Silo, without the conditions of the join service; None if it has that already.

    The time of the last heartbeat is coarse, so that a silo that is alive causes no writes.
    """
    before = read_silo_status(item)
    heartbeat = _last_heartbeat(lease)
    report = reports.report(lease)
    was_ready = before.condition("Ready")
    (ready,) = before.stamp(
        [_ready_condition(item, before, heartbeat, now)], item["metadata"].get("generation", 0), now
    )
    shown = "" if heartbeat is None else before.last_heartbeat_time
    if heartbeat is not None:
        is_outdated = not shown or heartbeat - seconds(shown) >= HEARTBEAT_SHOWN_SECONDS
        shown = timestamp(heartbeat) if is_outdated or was_ready.status != ready.status else shown
    after = SiloResourceStatus(
        conditions=(ready,),
        backend=reports.text(report, "backend") or "",
        agent_version=reports.text(report, "version") or "",
        datasets=reports.datasets(report),
        last_heartbeat_time=shown,
    )
    return None if after == replace(before, conditions=(was_ready,)) else after


def _ready_condition(item: Object, before: SiloResourceStatus, heartbeat: float | None, now: float) -> Condition:
    if item["spec"].get("suspend"):
        return Condition("Ready", "False", "Suspended", "spec.suspend is set")
    invited = (item["metadata"].get("annotations") or {}).get(names.INVITED_UNTIL)
    if heartbeat is None and invited and not before.condition("Joined").is_true:
        if now < seconds(invited):
            return Condition("Ready", "Unknown", "Invited", f"it may join until {invited}")
        return Condition("Ready", "Unknown", "InvitationExpired", f"it did not join by {invited}; invite it again")
    if heartbeat is None:
        return Condition("Ready", "Unknown", "NeverSeen", "its agent has not reported yet")
    if now - heartbeat > SILENT_SECONDS:
        return Condition(
            "Ready", "Unknown", "AgentSilent", "its agent does not report; its clients may or may not be running"
        )
    return Condition("Ready", "True", "AgentAlive", message="")
