"""The init container that keeps a client's pod from starting while it could change its dataset. Pure."""

import copy
from collections.abc import Mapping
from typing import Any

from umbel_operator.agent.confinement.probe import WARNING, Paths
from umbel_operator.agent.confinement.probe_report import probe_command
from umbel_operator.agent.settings.site_datasets import EARLIER
from umbel_operator.agent.values.printable import printable
from umbel_operator.api import pod_security

Object = dict[str, Any]

CONTAINER = "probe"


def with_probe(deployment: Object) -> Object:
    """Adds the init container to a client's Deployment that reads a claim. This is not part of the digest, so that an
    upgrade of the agent restarts no client."""
    deployment = copy.deepcopy(deployment)
    pod = deployment["spec"]["template"]["spec"]
    (client,) = pod["containers"]
    claims = {volume["name"] for volume in pod["volumes"] if "persistentVolumeClaim" in volume}
    mounts = [
        mount
        for mount in client["volumeMounts"]
        if mount["name"] in claims and mount.get("readOnly") and mount["mountPath"] != EARLIER
    ]
    if not mounts:
        return deployment
    for mount in mounts:
        mount["recursiveReadOnly"] = "IfPossible"  # `readOnly` alone leaves the mounts below it writable
    container = {
        "name": CONTAINER,
        "image": client["image"],
        "imagePullPolicy": client["imagePullPolicy"],
        "command": probe_command("pod", Paths([mount["mountPath"] for mount in mounts], []), "/dev/termination-log"),
        # The client's own amounts satisfy every quota and LimitRange that the client does, and add nothing to it.
        # A name with a slash is a device, such as a GPU.
        "resources": {
            group: {name: amount for name, amount in amounts.items() if "/" not in name}
            for group, amounts in client["resources"].items()
        },
        "securityContext": pod_security.container(),
        "terminationMessagePolicy": "FallbackToLogsOnError",
        "volumeMounts": copy.deepcopy(mounts),
    }
    # It comes after the check of the paths, because mounting a missing `subPath` would create it.
    pod["initContainers"] = [*pod.get("initContainers", ()), container]
    return deployment


def probe_status(pod_status: Mapping[str, Any]) -> Object:
    statuses = pod_status.get("initContainerStatuses") or ()
    return next((status for status in statuses if status["name"] == CONTAINER), {})


def probe_waiting(pod_status: Mapping[str, Any]) -> Object:
    """Returns why the probe waits, if it does. It is the first container that needs the job's image."""
    return (probe_status(pod_status).get("state") or {}).get("waiting") or {}


def probe_end(pod_status: Mapping[str, Any]) -> Object:
    """Returns how the probe has last ended, if it has."""
    states = (probe_status(pod_status).get(name) or {} for name in ("state", "lastState"))
    return next((state["terminated"] for state in states if state.get("terminated")), {})


def probe_warning(pod_status: Mapping[str, Any]) -> str:
    """Returns the warning with which the probe has let the job start, or ""."""
    return printable(str(probe_end(pod_status).get("message", "")).partition(f"\n{WARNING}")[2])
