"""Reads from a pod why its cluster has evicted it. Pure.

See https://kubernetes.io/docs/concepts/workloads/pods/disruptions/#pod-disruption-conditions for the condition
DisruptionTarget. The kubelet sets no such condition if a pod exceeds its own limits, and names the resource only in its
message.
"""

import re
from collections.abc import Mapping
from typing import Any

from umbel.status import reasons
from umbel_operator.api.conditions import find

BY_CONDITION = {  # by the reason of DisruptionTarget
    "EvictionByEvictionAPI": reasons.NODE_DRAINED,
    "PreemptionByScheduler": reasons.PREEMPTED,
    "DeletionByTaintManager": reasons.NODE_FAILED,
    "DeletionByPodGC": reasons.NODE_FAILED,
}
BY_KUBELET = {  # by the pod's status.reason
    "Evicted": reasons.NODE_PRESSURE,
    "Preempting": reasons.PREEMPTED,
    "Terminated": reasons.NODE_DRAINED,  # the node shuts down
    "NodeShutdown": reasons.NODE_DRAINED,
}
OWN_USE = tuple(row.name for row in reasons.REASONS.values() if row.is_eviction and not row.is_wait)
WAITS = tuple(row.name for row in reasons.REASONS.values() if row.is_eviction and row.is_wait)
SHARED_MEMORY = "shared"  # the name of the volume at /dev/shm

OVER_VOLUME_LIMIT = re.compile(r'Usage of EmptyDir volume "([^"]*)" exceeds')
OVER_DISK_LIMIT = re.compile("exceeded its local ephemeral storage limit|ephemeral local storage usage exceeds")
# The kubelet lists only the containers that have used more than they requested.
OVER_REQUEST = re.compile(r"low on resource: (memory|ephemeral-storage)\b.* was using ")
# Without a request of disk, that is every container with a line in its log, whoever has filled the node.
NO_DISK_REQUEST = re.compile(r"Container \S+ was using \S+, request is 0, has larger consumption of ephemeral-storage")


def find_eviction(pod: Mapping[str, Any] | None) -> str:
    """Returns the reason for which the pod was evicted, or "" if it was not."""
    status = (pod or {}).get("status") or {}
    # A disruption may be called off after its condition was set.
    if not has_ended(pod) and "deletionTimestamp" not in (pod or {}).get("metadata", {}):
        return ""
    target = find(status.get("conditions"), "DisruptionTarget")
    if status.get("reason") in BY_KUBELET:
        return _find_own_use(status.get("message") or "") or BY_KUBELET[status["reason"]]
    if target.get("status") != "True":
        return ""
    return _find_own_use(target.get("message") or "") or BY_CONDITION.get(
        target.get("reason", ""), reasons.NODE_DRAINED
    )


def has_ended(pod: Mapping[str, Any] | None) -> bool:
    return ((pod or {}).get("status") or {}).get("phase") in ("Failed", "Succeeded")


def _find_own_use(message: str) -> str:
    if volume := OVER_VOLUME_LIMIT.search(message):
        return reasons.EVICTED_FOR_MEMORY if volume[1] == SHARED_MEMORY else reasons.EVICTED_FOR_DISK
    if resource := OVER_REQUEST.search(NO_DISK_REQUEST.sub("", message)):
        return reasons.EVICTED_FOR_MEMORY if resource[1] == "memory" else reasons.EVICTED_FOR_DISK
    return reasons.EVICTED_FOR_DISK if OVER_DISK_LIMIT.search(message) else ""
