"""Removes the snapshots that trials have left in the cluster, because their command was killed."""

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator

from umbel_operator import kube
from umbel_operator.agent.backends.kubernetes.snapshot_pod import ON_DEMAND_IN, SNAPSHOT, SUFFIX
from umbel_operator.agent.values.federatedclient import TRIAL
from umbel_operator.api import names
from umbel_operator.api.conditions import seconds, timestamp
from umbel_operator.kube.kubeconfig import AccessError
from umbel_operator.service import logs

# A command deletes its pod as soon as that has ended. But it may be cut off from the cluster for a while.
ABANDONED_SECONDS = 3600.0
RENEW_SECONDS = 300.0
IN_USE_AT = "umbel.dev/in-use-at"  # an annotation of the snapshot's NetworkPolicy


@contextlib.asynccontextmanager
async def keep_in_use(api: kube.Kube, namespace: str, name: str) -> AsyncIterator[None]:
    """Shows the agent that the snapshot's command is alive, since a trial has no pod while it waits for its turn."""

    async def renew() -> None:
        while True:
            annotations = {IN_USE_AT: timestamp(time.time())}
            with contextlib.suppress(kube.ApiError, AccessError):  # the next renewal is soon enough
                await api.patch(kube.NETWORK_POLICY, name, namespace, {"metadata": {"annotations": annotations}})
            await asyncio.sleep(RENEW_SECONDS)

    renewing = asyncio.create_task(renew())
    try:
        yield
    finally:
        renewing.cancel()
        await asyncio.wait([renewing])


async def remove_in_cluster(api: kube.Kube, namespace: str, silo: str, now: float) -> None:
    """Judges a snapshot by its pods, or without any by `keep_in_use`. Raises ApiError or AccessError."""
    moment = now - ABANDONED_SECONDS
    for policy in await _list_policies(api, namespace, silo):
        name = policy["metadata"]["name"]
        query_pods = await api.list(kube.POD, namespace, selector=f"{SNAPSHOT}={names.short_hash(name)}")
        pods = [*query_pods, *await _list_trial_pods(api, namespace, name)]
        is_abandoned = all(_has_ended_before(pod, moment) for pod in pods) if pods else _last_use(policy) < moment
        if is_abandoned:
            await delete_with_trial(api, namespace, name)
            logs.info("removed the snapshot of a killed trial", name=name)


async def list_on_demand(api: kube.Kube, namespace: str, silo: str) -> list[str]:
    """Returns the names of the snapshots of trials and checks."""
    return [policy["metadata"]["name"] for policy in await _list_policies(api, namespace, silo)]


async def delete_with_trial(api: kube.Kube, namespace: str, name: str) -> None:
    """Also deletes the trial's pod, because a claim stays as long as a pod names it."""
    for pod in await _list_trial_pods(api, namespace, name):
        await api.delete(kube.POD, pod["metadata"]["name"], namespace)
    await delete_objects(api, namespace, name)


async def delete_objects(api: kube.Kube, namespace: str, name: str) -> None:
    """The NetworkPolicy goes last, because what is abandoned is found by it."""
    for kind in (kube.POD, kube.PVC, kube.NETWORK_POLICY):
        await api.delete(kind, name, namespace)


async def _list_policies(api: kube.Kube, namespace: str, silo: str) -> list[kube.Object]:
    return await api.list(kube.NETWORK_POLICY, namespace, selector=f"{ON_DEMAND_IN}={silo}")


def _last_use(policy: kube.Object) -> float:
    metadata = policy["metadata"]
    renewed = (metadata.get("annotations") or {}).get(IN_USE_AT)
    return max(map(seconds, filter(None, [metadata["creationTimestamp"], renewed])))


async def _list_trial_pods(api: kube.Kube, namespace: str, snapshot: str) -> list[kube.Object]:
    return await api.list(kube.POD, namespace, selector=f"{TRIAL}={snapshot.removesuffix(SUFFIX)}")


def _has_ended_before(pod: kube.Object, moment: float) -> bool:
    status = pod.get("status") or {}
    if status.get("phase") not in ("Succeeded", "Failed"):
        return False
    states = (container.get("state") or {} for container in status.get("containerStatuses") or ())
    ends = [state.get("terminated", {}).get("finishedAt") for state in states]
    # A pod can fail before any of its containers has run.
    times = filter(None, [*ends, pod["metadata"]["creationTimestamp"]])
    return max(map(seconds, times)) < moment
