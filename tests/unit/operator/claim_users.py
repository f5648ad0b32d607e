"""Pods that share claims, and a namespace in memory with the Events of Kubernetes' attach controller."""

from typing import Any

from unit.operator.api_fake import Api

Object = dict[str, Any]

NAMESPACE = "lab"
UNSCHEDULABLE = {"type": "PodScheduled", "status": "False", "reason": "Unschedulable"}


def pod_on(node: str, name: str, *claims: str, phase: str = "Pending", second: int = 0, **meta: Any) -> Object:
    """Returns a pod that was created in this ``second``. Without a ``node``, the scheduler has found none."""
    volumes = [{"name": claim, "persistentVolumeClaim": {"claimName": claim}} for claim in claims or ("data",)]
    created = f"2020-01-15T08:00:{second:02}Z"
    return {
        "kind": "Pod",
        "metadata": {"name": name, "namespace": NAMESPACE, "uid": name, "creationTimestamp": created, **meta},
        "spec": {"volumes": volumes, **({"nodeName": node} if node else {})},
        "status": {"phase": phase, "conditions": [] if node else [UNSCHEDULABLE]},
    }


def pinned_nodes(spec: Object) -> list[str]:
    """Returns the nodes that a pod's spec requires by name."""
    affinity = spec.get("affinity", {}).get("nodeAffinity", {})
    terms = affinity.get("requiredDuringSchedulingIgnoredDuringExecution", {}).get("nodeSelectorTerms", ())
    return [node for term in terms for field in term.get("matchFields", ()) for node in field["values"]]


class Namespace(Api):
    def __init__(self) -> None:
        super().__init__()
        self.events: list[Object] = []

    def add(self, pod: Object) -> Object:
        return self.put("Pod", pod["metadata"]["name"], NAMESPACE, **_parts(pod))

    def add_claim(self, name: str, *modes: str) -> None:
        spec = {"volumeName": f"pvc-{name}", "accessModes": list(modes or ["ReadWriteOnce"])}
        self.put("PersistentVolumeClaim", name, NAMESPACE, spec=spec)

    def fail_to_attach(self, claim: str, pod: str) -> None:
        message = f'Multi-Attach error for volume "pvc-{claim}" Volume is already used by pod(s) holder'
        self.events.append({"reason": "FailedAttachVolume", "message": message, "involvedObject": {"uid": pod}})

    async def request(self, method: str, path: str, params: Object) -> Object:
        assert (method, path) == ("GET", f"/api/v1/namespaces/{NAMESPACE}/events")
        return {"items": self.events}


def _parts(pod: Object) -> Object:
    return {"meta": pod["metadata"], "spec": pod["spec"], "status": pod.get("status", {})}
