"""Reads what the status of a pod does not say about its start.

Only Events tell a pull from a fault of the volumes or the network. Only the log tells a crash from a program for
another processor.
"""

import asyncio
import contextlib
from collections.abc import Mapping
from typing import Any

from umbel_operator import kube
from umbel_operator.agent.decisions.pulling import QUIET_SECONDS
from umbel_operator.api.conditions import seconds
from umbel_operator.api.image_faults import may_have_failed_exec
from umbel_operator.kube.kube import EVENT

SETUP_FAULTS = {
    "FailedAttachVolume",
    "FailedMount",
    "FailedCreatePodSandBox",
    "FailedCreatePodContainer",
    "NetworkNotReady",
}
AFTER_SETUP = {"Pulling", "Pulled"}
RECHECK_SECONDS = 60.0  # Events are not watched
LOG_BYTES = 512
LOG_SECONDS = 5.0  # the log comes from the pod's node, which may not answer


def is_being_created(pod: Mapping[str, Any]) -> bool:
    """Whether the pod's status says that the kubelet prepares its next container, and shows no error."""
    status = pod.get("status") or {}
    clients = (container for container in status.get("containerStatuses") or () if container.get("name") == "client")
    states = [container.get("state") or {} for container in (*(status.get("initContainerStatuses") or ()), *clients)]
    unfinished = (state for state in states if (state.get("terminated") or {}).get("exitCode") != 0)
    return (next(unfinished, {}).get("waiting") or {}).get("reason") in ("ContainerCreating", "PodInitializing")


async def has_setup_fault(api: kube.Kube, pod: Mapping[str, Any] | None, now: float) -> bool:
    """Whether a fault keeps the kubelet from getting to the pull. Only a slow start costs a request.

    Raises:
        ApiError: The Events cannot be read, although that is allowed.
    """
    if pod is None or not is_being_created(pod):
        return False
    metadata = pod["metadata"]
    if now - seconds(metadata["creationTimestamp"]) < QUIET_SECONDS:
        return False
    selector = {"fieldSelector": f"involvedObject.uid={metadata['uid']}"}
    try:
        events = (await api.request("GET", EVENT.path(metadata["namespace"]), params=selector))["items"]
    except kube.ApiError as error:
        if error.status != 403:
            raise
        return False
    reasons = {event.get("reason") for event in events}
    return bool(reasons & SETUP_FAULTS) and not reasons & AFTER_SETUP


async def read_start_log(api: kube.Kube, pod: Mapping[str, Any] | None) -> str:
    """Returns the beginning of the log of a client that may never have started; "" if there is none to be had."""
    statuses = ((pod or {}).get("status") or {}).get("containerStatuses") or ()
    if pod is None or not any(status.get("name") == "client" and may_have_failed_exec(status) for status in statuses):
        return ""
    metadata = pod["metadata"]
    with contextlib.suppress(kube.ApiError, TimeoutError):  # the right to read logs is optional
        async with asyncio.timeout(LOG_SECONDS):
            blocks = api.read_log(metadata["name"], "client", metadata["namespace"], limit_bytes=LOG_BYTES)
            return b"".join([block async for block in blocks]).decode(errors="replace")
    return ""
