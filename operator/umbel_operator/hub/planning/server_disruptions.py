"""Adds to the state of a server that its pod was evicted, or is on a node that does not answer. Pure.

The next pod takes the evicted one's name. So the reason is carried on by the condition ServerReady until a server runs,
which also outlasts a restart of the operator.
"""

from dataclasses import replace

from umbel.status import job_reasons as reasons
from umbel.status import reasons as causes
from umbel_operator.api.evictions import WAITS, find_eviction
from umbel_operator.api.scheduling import is_unschedulable
from umbel_operator.api.stored_status import read_summary
from umbel_operator.hub.observed import Object, Observed
from umbel_operator.hub.planning.server_pod import PodState, runs

RESUMES = "the job resumes from its last round in a new pod"
MESSAGES = {
    causes.NODE_DRAINED: f"its pod was evicted because its node is being drained or shut down; {RESUMES}",
    causes.PREEMPTED: f"its pod was preempted by one with a higher priority; {RESUMES}",
    causes.NODE_FAILED: f"its node has failed or was taken out of service; {RESUMES}",
    causes.NODE_PRESSURE: f"its pod was evicted because others exhausted its node; {RESUMES}",
    causes.WAITING_FOR_NODE: f"its pod was evicted, and is waiting for another node; {RESUMES}",
    causes.EVICTED_FOR_DISK: "its pod was evicted for its use of local disk; raise ephemeral-storage in "
    "spec.server.resources",
    causes.EVICTED_FOR_MEMORY: "its pod was evicted for its use of memory; raise spec.server.resources.requests.memory",
    causes.NODE_LOST: "its node does not answer, and the server moves within about twelve minutes; to be faster, the "
    f"hub's administrator can {causes.RECOVER_NODE}",
}


def with_disruption(state: PodState, obj: Object, observed: Observed) -> PodState:
    cause = _find_cause(obj, observed)
    is_current_pod = observed.pod_node_lost is not None or find_eviction(observed.pod)
    # Any other reason is a fault of the next pod, which matters more.
    if not cause or not (is_current_pod or state.reason in ("Pending", "Unschedulable")):
        return state
    return replace(state, reason=cause, message=MESSAGES[cause])


def is_being_moved(obj: Object) -> bool:
    """Whether the server is down because its cluster moves it. That wait does not cost the job its turn."""
    return _reported_reason(obj) in WAITS


def remember_eviction(before: str, pod: Object) -> str:
    """Returns the cause of the last eviction after the watch has shown this pod, or "" once another pod has run."""
    return find_eviction(pod) or ("" if runs(pod) else before)


def _reported_reason(obj: Object) -> str:
    return read_summary(obj).condition(reasons.SERVER_READY).reason


def _find_cause(obj: Object, observed: Observed) -> str:
    if observed.pod_node_lost is not None:
        return causes.NODE_LOST
    if cause := find_eviction(observed.pod):
        return cause
    if runs(observed.pod):
        return ""
    before = _reported_reason(obj)
    # The volume may stay attached to a lost node after its pod is gone, and the remedy is the same.
    cause = before if before == causes.NODE_LOST else observed.last_eviction or before
    if cause in (*WAITS, causes.NODE_LOST) and is_unschedulable(observed.pod):
        return causes.WAITING_FOR_NODE
    return cause if cause in MESSAGES else ""
