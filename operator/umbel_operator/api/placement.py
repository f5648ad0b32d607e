"""Decides where a pod has to run if other pods use its volume claims. Pure.

A ReadWriteOnce disk attaches to one node, and the scheduler ignores that. So a pod that has not started is pinned to
the node of the pod that holds its disk. If it does not fit there, it waits, and the pin goes when the holder does. A
pod that has started keeps its pin, because a change would restart it.
"""

import copy
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from umbel_operator.api.conditions import find

Object = Mapping[str, Any]

PIN = "umbel.dev/pinned-node"  # an annotation of a pinned Deployment, StatefulSet or Pod
CHECK_SECONDS = 5.0  # how often a pod's placement is checked while it is unsettled


@dataclass(frozen=True, slots=True)
class ClaimUsers:
    """The other pods that use a pod's claims, and what kind of claims those are.

    Attributes:
        attached: The claims that attach to one node at a time.
        exclusive: The claims that only one pod at a time can use.
        unattached: The uids of the pods for which a volume has failed to attach.
    """

    pods: Sequence[Object] = ()
    attached: frozenset[str] = frozenset()
    exclusive: frozenset[str] = frozenset()
    unattached: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class Placement:
    """Where a pod has to run.

    Attributes:
        node: The node to which it is pinned; "" if it may run anywhere.
        holder: The name of the pod for whose claim it waits; "" if there is none.
        is_unsettled: Whether other pods can change this, so that it has to be checked again.
        is_brief: Whether the wait ends soon, because the holder is leaving or the pod is about to move.
        leaving_holder: The holder's pod, if it is being deleted.
    """

    node: str = ""
    holder: str = ""
    is_unsettled: bool = False
    is_brief: bool = False
    leaving_holder: Object | None = None


def can_move(pod: Object | None) -> bool:
    """Whether a pod can be replaced at no cost. One in a queue, such as Kueue's, would lose its place."""
    return pod is None or not (_has_started(pod) or pod.get("spec", {}).get("schedulingGates"))


def is_active(pod: Object) -> bool:
    """Whether a pod needs its volumes. One that is being deleted keeps them until it has ended."""
    return (pod.get("status") or {}).get("phase") not in ("Succeeded", "Failed")


def place(pod: Object | None, pin: str, users: ClaimUsers) -> Placement:
    """Returns the placement of a pod that `can_move`.

    Args:
        pod: None if it is yet to be created.
        pin: The node to which it is pinned now.
    """

    def rank(each: Object) -> tuple[bool, bool, bool, str, str]:
        """The pod with the lowest rank stays where it is. So two new pods never swap their nodes."""
        meta = each["metadata"]
        has_failed = meta.get("uid") in users.unattached
        return is_leaving(each), not _has_started(each), has_failed, meta.get("creationTimestamp", ""), meta["name"]

    contested = users.attached | users.exclusive
    holders = sorted((other for other in users.pods if _node_of(other) and claims_of(other) & contested), key=rank)
    if pod is not None and _node_of(pod):
        ahead = [other for other in holders if rank(other)[1:] < rank(pod)[1:]]
        blockers = [other for other in ahead if _node_of(other) != _node_of(pod)]
        moves = blockers and blockers[0] is ahead[0] and not is_leaving(blockers[0])
        node = _node_of(blockers[0]) if moves else pin
    else:
        blockers = holders if pod is not None and _is_unschedulable(pod) else []
        followed = (other for other in holders if claims_of(other) & users.attached and not is_leaving(other))
        node = next(map(_node_of, followed), "")
    if not blockers:
        return Placement(node, is_unsettled=bool(users.pods))
    leaving = blockers[0] if is_leaving(blockers[0]) else None
    is_brief = node != pin or leaving is not None
    name = blockers[0]["metadata"]["name"]
    return Placement(node, name, is_unsettled=True, is_brief=is_brief, leaving_holder=leaving)


def pin_of(obj: Object | None) -> str:
    """Returns the node to which a Deployment, StatefulSet or Pod is pinned, or ""."""
    return str(((obj or {}).get("metadata", {}).get("annotations") or {}).get(PIN, ""))


def with_pin(obj: Object, node: str) -> dict[str, Any]:
    """Pins a Deployment, StatefulSet or Pod to a node, within the node affinity that it has. "" changes nothing."""
    pinned = dict(obj)
    if node:
        pinned = copy.deepcopy(pinned)
        pinned["metadata"].setdefault("annotations", {})[PIN] = node
        spec = pinned["spec"].get("template", pinned)["spec"]
        affinity = spec.setdefault("affinity", {}).setdefault("nodeAffinity", {})
        required = affinity.setdefault("requiredDuringSchedulingIgnoredDuringExecution", {})
        for term in required.setdefault("nodeSelectorTerms", [{}]):  # a node has to match only one of the terms
            term.setdefault("matchFields", []).append({"key": "metadata.name", "operator": "In", "values": [node]})
    return pinned


def claims_of(pod: Object) -> frozenset[str]:
    """Returns the names of a pod's claims."""
    volumes = pod.get("spec", {}).get("volumes") or ()
    return frozenset(each["persistentVolumeClaim"]["claimName"] for each in volumes if "persistentVolumeClaim" in each)


def _node_of(pod: Object) -> str:
    return str(pod.get("spec", {}).get("nodeName") or "")


def is_leaving(pod: Object) -> bool:
    return "deletionTimestamp" in pod["metadata"]


def _is_unschedulable(pod: Object) -> bool:
    return find((pod.get("status") or {}).get("conditions"), "PodScheduled").get("status") == "False"


def _has_started(pod: Object) -> bool:
    """Whether any container has run, for which all of the pod's volumes had to be mounted."""
    status = pod.get("status") or {}
    containers = [*(status.get("initContainerStatuses") or ()), *(status.get("containerStatuses") or ())]
    states = (container.get(key) or {} for container in containers for key in ("state", "lastState"))
    return status.get("phase") == "Running" or any("running" in state or "terminated" in state for state in states)
