"""Pods as Kubernetes leaves them after each kind of eviction. The messages are those of the kubelet."""

from typing import Any

from umbel_operator.api.conditions import timestamp

Object = dict[str, Any]

LOW = "The node was low on resource: {}. Threshold quantity: 100Mi, available: 52Mi. "
OVER_REQUEST = "Container client was using 3Gi, request is 1Gi, has larger consumption of {}. "
OVER_DISK_LIMIT = "Pod ephemeral local storage usage exceeds the total limit of containers 20Mi. "


def disrupted(pod: Object, reason: str, at: float, grace: float = 15) -> Object:
    """Returns the pod while the control plane deletes it."""
    target = {"type": "DisruptionTarget", "status": "True", "reason": reason, "lastTransitionTime": timestamp(at)}
    conditions = [*pod["status"].get("conditions", ()), target]
    metadata = {**pod["metadata"], "deletionTimestamp": timestamp(at + grace)}
    return {**pod, "metadata": metadata, "status": {**pod["status"], "conditions": conditions}}


def killed_by_kubelet(pod: Object, message: str, at: float, reason: str = "Evicted") -> Object:
    """Returns the pod after its kubelet has ended it. It stays until somebody deletes it."""
    end = {"terminated": {"exitCode": 137, "reason": "Error"}}
    containers = [{"name": each["name"], "state": end} for each in pod["status"]["containerStatuses"]]
    conditions = [{"type": "Ready", "status": "False", "lastTransitionTime": timestamp(at)}]
    status = {"phase": "Failed", "reason": reason, "message": message}
    return {**pod, "status": status | {"conditions": conditions, "containerStatuses": containers}}


def unscheduled(pod: Object) -> Object:
    message = "0/3 nodes are available: 2 Insufficient cpu, 1 node(s) were unschedulable."
    condition = {"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": message}
    return {**pod, "status": {"phase": "Pending", "conditions": [condition]}}
