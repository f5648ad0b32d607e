"""Reads from the status of the server's pod what the server is doing. Pure."""

import re
from collections.abc import Iterator
from dataclasses import dataclass

from umbel.common.contracts import error_lines, exit_codes
from umbel.status import decoder
from umbel.status import job_reasons as reasons
from umbel_operator.api import image_faults
from umbel_operator.api.conditions import PULL_ERRORS, find, seconds
from umbel_operator.api.stored_status import read_summary
from umbel_operator.hub.manifests.common import SERVER
from umbel_operator.hub.observed import Object
from umbel_operator.hub.planning.versions import image_too_old

FINISHED = (exit_codes.DONE, exit_codes.FAILED)

TRIES = 3  # the job fails after this many exits with status 2 in a row; an object store may only have been late
STEADY_SECONDS = 60.0  # once the server has run this long, its earlier exits no longer count
NODE_LOST_SECONDS = 300.0  # the pod is deleted by force once its node has been silent this long
SCALED_DOWN = (
    "its StatefulSet was scaled to zero by a user or a downscaler, and the operator scales it up again within 5 "
    "minutes; to stop the job, set spec.suspend"
)
LACKS_UMBEL = "spec.app.image lacks the command `umbel`; a job's image has to be built on Umbel's client image"


@dataclass(frozen=True, slots=True)
class PodState:
    """The state of a job's server, as its pod shows it.

    Attributes:
        reason: Why the server does not run, as a reason of a condition.
        message: The explanation of ``reason``.
        fault: The server's own error message, once it has failed to start often enough.
        ended: The Unix time at which the server last exited with its job's outcome.
        completed: Whether the server's last exit was that of a complete job.
    """

    reason: str
    message: str
    fault: str | None = None
    ended: float | None = None
    completed: bool = False


@dataclass(frozen=True, slots=True)
class ConfigFailures:
    """The count of the server's consecutive exits with status 2, a configuration error.

    Attributes:
        pod: The pod of the last exit that was counted.
        number: The number of that exit. A pod's exits are numbered from 0, so that a missed exit is noticed.
    """

    count: int = 0
    pod: str = ""
    number: int = -1


def count_config_failures(before: ConfigFailures, pod: Object | None) -> ConfigFailures:
    """Adds the exits that the pod's status shows now, which are at most the last two."""
    container = _container(pod)
    if pod is None:
        return before
    number = _last_end(container)
    if number is None:
        return before
    uid = pod["metadata"]["uid"]
    failures = before if before.pod == uid else ConfigFailures(0, uid)
    # The pod lists the latest exit first, and they have to be counted in their order.
    for exits_ago, end in reversed(list(enumerate(_terminations(container)))):
        exit_number = number - exits_ago
        if exit_number <= failures.number:  # counted already
            continue
        continues_streak = exit_number == failures.number + 1 and not _ran_steadily(end)
        streak = failures.count if continues_streak else 0
        is_misconfigured = end.get("exitCode") == exit_codes.MISCONFIGURED
        failures = ConfigFailures(streak + 1 if is_misconfigured else 0, uid, exit_number)
    return failures


def _ran_steadily(end: Object) -> bool:
    started = end.get("startedAt") or ""
    finished = end.get("finishedAt") or ""
    return bool(started and finished) and seconds(finished) - seconds(started) >= STEADY_SECONDS


def _last_end(container: Object) -> int | None:
    """Returns the number of the server's last exit in this pod, or None while that is unknown."""
    state = container.get("state") or {}
    restarts = int(container.get("restartCount") or 0)
    if "terminated" in state or (state.get("waiting") or {}).get("reason") == "CrashLoopBackOff":
        return restarts
    return restarts - 1 if "running" in state else None


def pod_state(
    pod: Object | None, config_failures: int = 0, refused: str = "", *, scaled_down: bool = False, last_reason: str = ""
) -> PodState:
    """Derives the server's state from its pod.

    Args:
        config_failures: The number of consecutive exits with status 2.
        refused: The API server's message, if it refuses to create the pod.
        scaled_down: Whether somebody else has scaled the server's StatefulSet to zero.
        last_reason: The reason of the condition ServerReady as it was last reported.
    """
    if pod is None and scaled_down:
        return PodState(reasons.SCALED_DOWN, SCALED_DOWN)
    if pod is None and refused:
        return PodState("PodRefused", f"its pod is refused: {refused}")
    if pod is None:
        return PodState("Pending", "its pod is being created")
    status = pod.get("status") or {}
    container = _container(pod)
    if image_faults.lacks_umbel(container):
        return PodState(reasons.IMAGE_LACKS_UMBEL, LACKS_UMBEL)
    # The job waits, since another node may have the right architecture.
    if image_faults.has_wrong_architecture(container, was_wrong=last_reason == reasons.WRONG_ARCHITECTURE):
        return PodState(reasons.WRONG_ARCHITECTURE, "spec.app.image is not built for the CPU architecture of its node")
    ends = list(_terminations(container))
    fault = _fault(container, ends, config_failures)
    # An image that is too old will not get better, so its first exit counts as if all tries were used up.
    first_fault = _fault(container, ends, TRIES) or ""
    mismatch = first_fault and image_too_old(_find_unknown_fields(ends[0].get("message") or ""))
    if mismatch:
        return PodState(reasons.VERSION_MISMATCH, mismatch)
    last_line = first_fault.rpartition("\n")[2]
    if decoder.find_failure_code(last_line):  # nor will code that has failed on its sample
        fault = last_line
    finished = [end for end in ends if end.get("exitCode") in FINISHED and end.get("finishedAt")]
    ended = seconds(finished[0]["finishedAt"]) if finished else None
    reason, message = _reason(status, container, ends)
    if runs(pod) and "deletionTimestamp" in pod.get("metadata", {}):
        reason, message = "Pending", "its pod is being replaced"
    return PodState(reason, message, fault, ended, has_completed(pod))


def runs(pod: Object | None) -> bool:
    """Whether the server's container has been started and has not ended."""
    return "running" in (_container(pod).get("state") or {})


def identify_process(pod: Object | None) -> str | None:
    """Returns a name for the running server that changes with each restart; None if none runs, or it is stopping."""
    if pod is None or not runs(pod) or "deletionTimestamp" in pod["metadata"]:
        return None
    return f"{pod['metadata']['uid']}/{_container(pod).get('restartCount') or 0}"


def ready_since(pod: Object | None) -> float | None:
    """Returns the Unix time since when the pod is ready; None if it is not."""
    ready = find(((pod or {}).get("status") or {}).get("conditions"), "Ready")
    changed_at = ready.get("lastTransitionTime")
    return seconds(changed_at) if changed_at and ready["status"] == "True" else None


def has_completed(pod: Object | None) -> bool:
    """Whether the server last exited with the code of a complete job. If the operator has missed the outcome, the
    server reports it again after its restart."""
    last = next(_terminations(_container(pod)), {})
    return last.get("exitCode") == exit_codes.DONE


def is_expected(job: Object) -> bool:
    """Whether the job's server is meant to run."""
    status = read_summary(job)
    waits = status.condition(reasons.SERVER_READY).reason in reasons.WAITS
    waits = waits or status.condition(reasons.ADMITTED).reason == reasons.VERSION_MISMATCH
    return job["spec"].get("suspend") is not True and not status.completion_time and not waits


def was_scaled_up(job: Object) -> bool:
    """Whether the job's status shows that the operator has last given its server one replica, and still wants that."""
    server = read_summary(job).condition(reasons.SERVER_READY)
    return bool(server) and server.reason != reasons.SUSPENDED and is_expected(job)


def may_be_lost(pod: Object) -> bool:
    """Whether the pod may be on a node that does not answer any more."""
    ready = find((pod.get("status") or {}).get("conditions"), "Ready")
    is_unwell = "deletionTimestamp" in pod["metadata"] or ready.get("status") != "True"
    return is_unwell and bool(pod["spec"].get("nodeName"))


def _container(pod: Object | None) -> Object:
    """Returns the server's own container. A cluster may add others to the pod."""
    statuses = ((pod or {}).get("status") or {}).get("containerStatuses") or ()
    return next((status for status in statuses if status.get("name") == SERVER), {})


def _terminations(container: Object) -> Iterator[Object]:
    for state in (container.get("state"), container.get("lastState")):
        if (state or {}).get("terminated"):
            yield state["terminated"]  # type: ignore[index]


def _fault(container: Object, ends: list[Object], config_failures: int) -> str | None:
    last = ends[0] if ends else {}
    runs = "running" in (container.get("state") or {})
    if runs or config_failures < TRIES or last.get("exitCode") != exit_codes.MISCONFIGURED:
        return None
    lines = error_lines.find_error_lines(last.get("message") or "")
    return "\n".join(lines) or "the server ended with status 2; its log says why"


def _find_unknown_fields(log: str) -> list[str]:
    fields = error_lines.find_values(log).get("unknownFields")
    if isinstance(fields, list):
        return list(map(str, fields))
    return decoder.find_unknown_fields("\n".join(error_lines.find_error_lines(log)))  # compat(0.11)


def _find_advised_memory(log: str) -> str:
    """Reads that field of the server's event ``may_not_fit``."""
    if logged := re.search(r'"advised_memory": ?"([0-9]{1,9}Gi|)"', log):
        return logged[1]
    return decoder.find_advised_memory(log)  # compat(0.11)


def _reason(status: Object, container: Object, ends: list[Object]) -> tuple[str, str]:
    state = container.get("state") or {}
    waiting = (state.get("waiting") or {}).get("reason") or ""
    if waiting in PULL_ERRORS:
        return "ImagePullBackOff", "spec.app.image cannot be pulled; check its name and spec.server.imagePullSecrets"
    if waiting in ("CreateContainerError", "RunContainerError"):
        return waiting, "the container cannot be started; `kubectl describe pod` shows why"
    if waiting == "CreateContainerConfigError":
        return waiting, "the container cannot be started: does spec.model.credentialsSecret exist?"
    if ends and "running" not in state:
        last = ends[0]
        if last.get("reason") == "OOMKilled":
            remedy = "raise spec.server.resources.limits.memory, and the job resumes from its last round"
            advised = _find_advised_memory(last.get("message") or "")
            needed = f", and needs {advised}" if advised else ""
            return "OOMKilled", f"the server used more memory than its limit{needed}; {remedy}"
        if last.get("exitCode") == exit_codes.UNUSABLE_DISK:
            words = "its volume is full, unavailable, or in use by an earlier server"
            return "VolumeNotUsable", f"{words}; the server restarts until it can use the volume"
        if last.get("exitCode") == exit_codes.STOPPED:  # as when the job is resumed right after its suspension
            return "Pending", "the server was stopped and is restarting"
        return "CrashLoopBackOff", f"the server ended with status {last.get('exitCode')} and is restarting"
    if find(status.get("conditions"), "PodScheduled").get("status") == "False":
        return "Unschedulable", "no node takes the server's pod, or its volume is not bound"
    if "running" in state:
        has_crashed = ends and ends[0].get("exitCode") not in (*FINISHED, exit_codes.STOPPED)
        again = f" again, after it ended with status {ends[0].get('exitCode')}" if has_crashed else ""
        return "Starting", f"its process is starting{again}"
    return "Pending", "its pod is being started; if this persists, `kubectl describe pod` shows what it waits for"
