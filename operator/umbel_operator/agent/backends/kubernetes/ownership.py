"""Ties clients to the silo's chart: their owner, by which they end with the chart's objects, and its labels. Pure.

Both stay outside the digest of a client's Deployment, so that neither restarts a client.
"""

from collections.abc import Mapping

from umbel_operator.agent.values.plan import Object
from umbel_operator.api.common_labels import add_labels, missing_labels

OWNER_VARIABLE = "UMBEL_AGENT_OWNER"  # set by the chart: the name of its ConfigMap
OWNED_KINDS = ("Deployment", "Pod")  # state volumes, keys and NetworkPolicies outlive the chart


def owner_reference(config_map: Object | None) -> Object | None:
    """Returns the reference to a ConfigMap, given its metadata; None if it is missing or being deleted."""
    if config_map is None or "deletionTimestamp" in config_map:
        return None
    identity = {"name": config_map["name"], "uid": config_map["uid"]}
    return {"apiVersion": "v1", "kind": "ConfigMap", **identity, "blockOwnerDeletion": False}


def starts_pod(obj: Object) -> bool:
    return bool(obj["spec"]["replicas"] if obj["kind"] == "Deployment" else obj["kind"] == "Pod")


def is_alive(pod: Object) -> bool:
    """Whether a pod runs or may still start. An evicted pod stays in the API."""
    return "deletionTimestamp" not in pod["metadata"] and (pod.get("status") or {}).get("phase") != "Failed"


def with_owner(obj: Object, owner: Object | None) -> Object:
    if owner is None or obj["kind"] not in OWNED_KINDS:
        return obj
    return {**obj, "metadata": {**obj["metadata"], "ownerReferences": [owner]}}


def with_pod_labels(obj: Object, labels: Mapping[str, str]) -> Object:
    """Labels the pods of a Deployment. The agent applies one only to start, restart or stop its client."""
    if not labels or obj["kind"] != "Deployment":
        return obj
    return {**obj, "spec": {**obj["spec"], "template": add_labels(obj["spec"]["template"], labels)}}


def adoption_patch(
    obj: Object, owner: Object | None, labels: Mapping[str, str], *, pod_labels: Mapping[str, str]
) -> Object | None:
    """Returns the merge patch that gives an existing object its owner and labels, or None if it needs none.

    Args:
        pod_labels: The labels for a Deployment's template. A change restarts its pod, so give none while one runs.
    """
    metadata = obj["metadata"]
    if "deletionTimestamp" in metadata:
        return None
    changes: Object = {}
    if missing := missing_labels(obj, labels):
        changes["labels"] = missing
    references = metadata.get("ownerReferences") or []
    if owner and obj["kind"] in OWNED_KINDS and all(entry["uid"] != owner["uid"] for entry in references):
        others = [entry for entry in references if (entry["kind"], entry["name"]) != (owner["kind"], owner["name"])]
        changes["ownerReferences"] = [*others, owner]
    spec: Object = {}
    if pod_labels and obj["kind"] == "Deployment" and missing_labels(obj["spec"]["template"], pod_labels):
        spec = {"spec": {"template": {"metadata": {"labels": dict(pod_labels)}}}}
    return {"metadata": {"uid": metadata["uid"], **changes}, **spec} if changes or spec else None
