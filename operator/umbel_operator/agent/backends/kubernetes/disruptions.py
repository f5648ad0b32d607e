"""Adds to a client's diagnosis that its pod was evicted, or is on a node that does not answer. Pure.

An evicted pod is soon gone. So its reason is carried on by the condition Ready until the next pod runs, which also
outlasts a restart of the agent. The hub reads that condition, so no message names a node.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from umbel.common.contracts.failure_report import Failure
from umbel.status import reasons
from umbel_operator.agent.backends.kubernetes.diagnosis import SETTLED_SECONDS
from umbel_operator.agent.values.managed_client import RECOVERED_SECONDS, Diagnosis, not_ready, ready
from umbel_operator.api.conditions import find, is_true, seconds
from umbel_operator.api.evictions import OWN_USE, WAITS, find_eviction, has_ended

Object = Mapping[str, Any]

OVERDUE_SECONDS = 60.0  # a kubelet that is alive has ended a pod this long after its grace period
RECENT_SECONDS = 60.0  # an eviction explains a missing client for this long; after that, only the condition does
ON_ITS_WAY = (reasons.PENDING, reasons.PULLING_IMAGE)
NOT_STARTED = (*ON_ITS_WAY, reasons.STILL_PENDING, reasons.UNSCHEDULABLE)
MESSAGES = {
    reasons.NODE_DRAINED: "its pod was evicted because its node is being drained or shut down, and is being replaced",
    reasons.PREEMPTED: "its pod was preempted by one with a higher priority, and is being replaced",
    reasons.NODE_FAILED: "its node has failed or was taken out of service, and its pod is being replaced",
    reasons.NODE_PRESSURE: "its pod was evicted because others exhausted its node, and is being replaced",
    reasons.WAITING_FOR_NODE: "its pod was evicted, and the next pod is starting",
    reasons.POD_REPLACED: "its pod was deleted, and is being replaced",
    reasons.EVICTED_FOR_DISK: "its pod was evicted for its use of local disk; raise ephemeral-storage",
    reasons.EVICTED_FOR_MEMORY: "its pod was evicted for its use of memory; raise memory",
    reasons.NODE_LOST: f"its pod's node does not answer; {reasons.RECOVER_NODE}; the agent's log names the node",
}
HOLDER_LOST = (
    f"its volume is attached to a node that does not answer; {reasons.RECOVER_NODE}; the agent's log names the node"
)


def without_leftovers(pods: Sequence[Object]) -> list[Object]:
    """Leaves out the pods that have failed without an eviction, and were replaced. Kubernetes keeps them for long."""
    last = max(pods, key=lambda pod: pod["metadata"].get("creationTimestamp", ""), default=None)
    return [pod for pod in pods if pod is last or not has_ended(pod) or find_eviction(pod)]


def is_undisturbed(pod: Object, now: float) -> bool:
    """Whether the pod's own state says what the client is doing. The exit code of an evicted pod is no crash."""
    return not find_eviction(pod) and not is_on_lost_node(pod, now)


def is_on_lost_node(pod: Object, now: float) -> bool:
    """Whether the pod's node does not answer. The agent may not read nodes, so it has to tell from the pod.

    The control plane marks the pods of a silent node as not Ready, and leaves the rest as their kubelet last wrote it.
    Later it deletes them, which nobody then confirms.
    """
    spec = pod.get("spec") or {}
    if has_ended(pod) or not spec.get("nodeName"):
        return False
    conditions = (pod.get("status") or {}).get("conditions")
    is_marked = find(conditions, "Ready").get("status") == "False" and is_true(conditions, "ContainersReady")
    overdue_at = _overdue_at(pod)
    return (is_marked and not spec.get("readinessGates")) or (overdue_at is not None and now >= overdue_at)


def with_disruptions(
    diagnosis: Diagnosis, pods: Sequence[Object], *, last_evicted: Object | None, before: Object, now: float
) -> Diagnosis:
    """Returns the diagnosis with the cause for which the client's pod is new or missing.

    Args:
        diagnosis: That of the pods that are undisturbed.
        last_evicted: The last evicted pod that the watch has shown. It may be gone.
        before: The condition Ready as it was last reported.
    """
    evicted = max(filter(find_eviction, [*pods, last_evicted or {}]), key=changed_at, default=None)
    if diagnosis.ready.reason == reasons.RUNNING and evicted is not None and find_eviction(evicted) in OWN_USE:
        diagnosis = _while_running_again(diagnosis, evicted, now)
    elif diagnosis.ready.reason in NOT_STARTED and not any(_has_started(pod, now) for pod in pods):
        diagnosis = _while_replaced(diagnosis, _find_cause(pods, evicted, before, now))
    # No event tells that a deletion has become overdue.
    overdue = [at - now for at in map(_overdue_at, pods) if at is not None and at > now]
    return replace(diagnosis, again=min(filter(None, [diagnosis.again, *overdue]), default=diagnosis.again))


def _find_cause(pods: Sequence[Object], evicted: Object | None, before: Object, now: float) -> str:
    """Returns why the client's last pod has gone, or "" if it has not had one that ran."""
    if any(is_on_lost_node(pod, now) for pod in pods):
        return reasons.NODE_LOST
    if before.get("reason") == reasons.NODE_LOST:
        return reasons.NODE_FAILED
    if evicted is not None and now - changed_at(evicted) < RECENT_SECONDS:
        return find_eviction(evicted)
    if before.get("status") == "True":
        return reasons.POD_REPLACED
    return str(before["reason"]) if before.get("reason") in MESSAGES else ""


def _while_replaced(diagnosis: Diagnosis, cause: str) -> Diagnosis:
    # A pod that was only deleted may have been replaced by one that no node will ever run, after an edit of the site.
    if not cause or (cause == reasons.POD_REPLACED and diagnosis.ready.reason not in ON_ITS_WAY):
        return diagnosis
    if cause in WAITS and diagnosis.ready.reason == reasons.UNSCHEDULABLE:
        waiting = not_ready(reasons.WAITING_FOR_NODE, f"after an eviction, {diagnosis.ready.message}")
        return replace(waiting, lacking=diagnosis.lacking)
    lacking = () if cause == reasons.WAITING_FOR_NODE else None
    return replace(not_ready(cause, MESSAGES[cause], diagnosis.again), failure=_failure(cause), lacking=lacking)


def _while_running_again(diagnosis: Diagnosis, evicted: Object, now: float) -> Diagnosis:
    """A client that has used too much runs well until its next task, so the reason stays for a while.

    As after a crash, the client is not ready at first, so that the hub cannot miss the eviction.
    """
    cause = find_eviction(evicted)
    seconds_left = changed_at(evicted) + RECOVERED_SECONDS - now
    if seconds_left <= 0:
        return diagnosis
    unsettled = changed_at(evicted) + SETTLED_SECONDS - now
    report = not_ready(cause, MESSAGES[cause]) if unsettled > 0 else ready(cause, MESSAGES[cause])
    return replace(report, again=unsettled if unsettled > 0 else seconds_left, failure=_failure(cause))


def _failure(cause: str) -> Failure | None:
    return Failure(reasons.look_up(cause).failure) if cause in OWN_USE else None


def _has_started(pod: Object, now: float) -> bool:
    """Whether this pod is staying, and has run its client. If it does not run now, no disruption is to blame."""
    containers = (pod.get("status") or {}).get("containerStatuses") or ()
    has_run = any(each.get("lastState") or "terminated" in (each.get("state") or {}) for each in containers)
    return has_run and "deletionTimestamp" not in pod["metadata"] and is_undisturbed(pod, now)


def _overdue_at(pod: Object) -> float | None:
    """A pod's deletionTimestamp is the end of its grace period."""
    deleted_at = pod["metadata"].get("deletionTimestamp")
    return seconds(deleted_at) + OVERDUE_SECONDS if deleted_at and not has_ended(pod) else None


def changed_at(pod: Object) -> float:
    """Returns the time of the pod's last change of a condition, which for an evicted pod is that of its eviction."""
    times = [entry.get("lastTransitionTime") for entry in (pod.get("status") or {}).get("conditions") or ()]
    return max(map(seconds, filter(None, [*times, pod["metadata"].get("creationTimestamp")])), default=0.0)
