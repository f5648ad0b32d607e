"""Prepares the removal of a hub, so that nothing is left behind that waits for its operator.

Every step may be repeated. An operator that does not work any more delays the steps, but does not stop them.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from umbel_operator.api import names
from umbel_operator.api.common_labels import keep_labels
from umbel_operator.hub.ca.rotation import CA_SECRET
from umbel_operator.hub.join import address
from umbel_operator.kube import (
    CONFIG_MAP,
    DEPLOYMENT,
    FEDERATED_JOB,
    LEASE,
    NAMESPACE,
    POD,
    SECRET,
    SILO,
    STATEFUL_SET,
    ApiError,
    Kind,
    Kube,
    Object,
    Objects,
)
from umbel_operator.kube.scaling import scale_down
from umbel_operator.service.health import HEARTBEAT

POLL_SECONDS = 1.0
# How long to wait for the operator's pod, whose grace is 30 s. The chart's hook lives 60 s longer than its timeout.
STOP_SECONDS = 45.0
SERVERS = f"{names.MANAGED_BY}=umbel,{names.JOB_UID}"  # the StatefulSets of all jobs


class Uninstall:
    """The steps that prepare a hub for its removal.

    Args:
        namespace: The operator's namespace.
        deployment: The operator's Deployment.
        seconds: The time limit for all waits together, except the wait for the operator's pod.
        say: Called with one line of output for each step.
    """

    def __init__(
        self,
        kube: Kube,
        namespace: str,
        deployment: str,
        operator_labels: Mapping[str, str],
        seconds: float,
        say: Callable[[str], None],
    ) -> None:
        self._kube = kube
        self._namespace = namespace
        self._deployment = deployment
        self._operator = _selector(operator_labels)
        self._deadline = time.monotonic() + seconds
        self._say = say

    async def keeping(self) -> None:
        """Keeps jobs and silos for a later hub. Stops the operator first, because it would start the servers again."""
        await self._stop_operator()
        await self._stop_servers()
        await self._remove_finalizers()
        await self._delete_own_objects()

    async def removing(self) -> None:
        """Deletes the jobs while the operator can still clean up after them, then the silos with their namespaces, and
        the CA."""
        jobs = await self._jobs()
        for job in jobs:
            meta = job["metadata"]
            await self._kube.delete(FEDERATED_JOB, meta["name"], meta["namespace"], uid=meta["uid"])
        self._say(f"{len(jobs)} jobs deleted")
        if await self._operator_ready():
            await self._wait_until_gone(self._jobs, "jobs")
        await self._stop_operator()
        await self._remove_finalizers()
        await self._remove_silos()
        await self._delete(SECRET, CA_SECRET)
        await self._delete_own_objects()

    async def _jobs(self) -> Objects:
        return await _list(self._kube, FEDERATED_JOB)

    async def _operator_ready(self) -> bool:
        deployment = await self._kube.get(DEPLOYMENT, self._deployment, self._namespace)
        return bool(deployment and (deployment.get("status") or {}).get("readyReplicas"))

    async def _stop_operator(self) -> None:
        found = await scale_down(self._kube, self._deployment, self._namespace)
        end = max(self._deadline, time.monotonic() + STOP_SECONDS)
        while await self._kube.list(POD, self._namespace, selector=self._operator):
            if time.monotonic() > end:
                raise TimeoutError("the operator's pod is still running and would undo the next steps")
            await asyncio.sleep(POLL_SECONDS)
        self._say("the operator has stopped" if found else "the operator's Deployment is gone already")

    async def _stop_servers(self) -> None:
        # Without its digest, the next operator writes the StatefulSet again, which starts the server.
        stopped = {"metadata": {"annotations": {names.DIGEST: None}}, "spec": {"replicas": 0}}
        servers = await self._kube.list(STATEFUL_SET, selector=SERVERS)
        for server in servers:
            meta = server["metadata"]
            await self._kube.patch(STATEFUL_SET, meta["name"], meta["namespace"], keep_labels(stopped, server))
        await self._wait_until_gone(self._running_servers, "servers")
        self._say(f"{len(servers)} servers stopped; their jobs resume when a hub is installed again")

    async def _running_servers(self) -> Objects:
        servers = await self._kube.list(STATEFUL_SET, selector=SERVERS)
        return [server for server in servers if (server.get("status") or {}).get("replicas")]

    async def _remove_finalizers(self) -> None:
        while waiting := [job["metadata"] for job in await self._jobs() if _has_finalizer(job)]:
            for meta in waiting:
                await self._remove_finalizer(meta)
        self._say("no job waits for the operator any more")

    async def _remove_finalizer(self, meta: Mapping[str, Any]) -> None:
        """Removes the operator's finalizer, unless the job has changed since: a finalizer that somebody adds is not
        lost."""
        left = [other for other in meta["finalizers"] if other != names.FINALIZER]
        body = {"metadata": {"finalizers": left, "resourceVersion": meta["resourceVersion"]}}
        try:
            await self._kube.patch(FEDERATED_JOB, meta["name"], meta["namespace"], body)
        except ApiError as error:
            if error.status != 409:
                raise

    async def _remove_silos(self) -> None:
        silos = await _list(self._kube, SILO)
        for silo in silos:
            await self._kube.delete(SILO, silo["metadata"]["name"], uid=silo["metadata"]["uid"])
        await self._wait_until_gone(self._silo_namespaces, "namespaces of silos")
        self._say(f"{len(silos)} silos deleted")

    async def _silo_namespaces(self) -> Objects:
        return await self._kube.list(NAMESPACE, selector=f"{names.MANAGED_BY}=umbel,{names.SILO}")

    async def _delete_own_objects(self) -> None:
        """Deletes the objects that a new operator would make again."""
        await self._delete(LEASE, HEARTBEAT)
        await self._delete(CONFIG_MAP, address.NAME)

    async def _delete(self, kind: Kind, name: str) -> None:
        await self._kube.delete(kind, name, self._namespace)

    async def _wait_until_gone(self, left: Callable[[], Awaitable[Objects]], what: str) -> None:
        """Waits until ``left`` returns nothing, or until the time is up."""
        while remaining := await left():
            if time.monotonic() > self._deadline:
                self._say(f"timed out waiting for {len(remaining)} {what}")
                return
            await asyncio.sleep(POLL_SECONDS)


async def place_fault(kube: Kube, namespace: str, deployment: str, operator_labels: Mapping[str, str]) -> str:
    """Returns why this is not the hub's cluster, namespace or Deployment, or else "". Jobs and silos are found in any
    namespace, so a wrong one would not protect them. After `helm uninstall --no-hooks`, only the CA marks the place."""
    named = await kube.get(DEPLOYMENT, deployment, namespace)
    if named:
        if operator_labels.items() <= named["spec"]["template"]["metadata"]["labels"].items():
            return ""
        return (
            f"the Deployment {deployment} in {namespace} is not the operator; specify the operator's --namespace and "
            "--deployment"
        )
    missing = f"at {kube.access.server}, the namespace {namespace} has no Deployment {deployment}"
    operators = await kube.list(DEPLOYMENT, selector=_selector(operator_labels))
    if operators:
        found = operators[0]["metadata"]
        return (
            f"{missing}; for this cluster's hub, specify --namespace {found['namespace']} --deployment {found['name']}"
        )
    if await kube.get(SECRET, CA_SECRET, namespace) is None:
        return f"{missing} and no Secret {CA_SECRET}; specify the hub's --context and --namespace"
    return ""


async def what_is_lost(kube: Kube) -> str:
    """Says what `Uninstall.removing` would delete, and where."""
    jobs = len(await _list(kube, FEDERATED_JOB))
    silos = len(await _list(kube, SILO))
    return (
        f"This deletes from the hub at {kube.access.server}: all jobs ({jobs}), all silos ({silos}), and the "
        "certificate authority. It cannot be undone, and every silo would need a new invitation."
    )


def _selector(labels: Mapping[str, str]) -> str:
    return ",".join(f"{key}={value}" for key, value in labels.items())


async def _list(kube: Kube, kind: Kind) -> Objects:
    """Returns nothing if the kind does not exist."""
    try:
        return await kube.list(kind)
    except ApiError as error:
        if error.status == 404:
            return []
        raise


def _has_finalizer(job: Object) -> bool:
    return names.FINALIZER in (job["metadata"].get("finalizers") or ())
