"""Finds out from its pod what a client is doing, and says it in one condition. Pure.

The hub reads the condition. So it never repeats text that the user's code, a registry or a scheduler wrote: reasons are
constants, and messages contain at most numbers.
"""

import math
import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from typing import Any

from umbel.common.contracts import exit_codes
from umbel.common.contracts.failure_report import DATA, MEMORY
from umbel.status import reasons
from umbel_operator.agent.backends.kubernetes import path_check, pod_start
from umbel_operator.agent.confinement.in_pod import probe_end, probe_status, probe_waiting
from umbel_operator.agent.decisions.lifecycle import final_of, rounds_so_far, says_paused, settings_to_raise
from umbel_operator.agent.decisions.pulling import while_pulling
from umbel_operator.agent.values.federatedclient import JOB_UID
from umbel_operator.agent.values.managed_client import (
    Diagnosis,
    failed,
    gave_up,
    not_placed,
    not_ready,
    ready,
    without_gpu,
)
from umbel_operator.agent.values.queue_time import QueueWait
from umbel_operator.api import image_faults
from umbel_operator.api.conditions import find, seconds

Object = Mapping[str, Any]


PULLING = {"ErrImagePull", "ImagePullBackOff", "ErrImageNeverPull", "InvalidImageName", "RegistryUnavailable"}
CONFIGURING = {"CreateContainerConfigError", "CreateContainerError", "RunContainerError"}
SETTLED_SECONDS = 10.0  # a restarted client counts as running once it has been alive this long
PENDING_SECONDS = 300.0
PROBED_SECONDS = 30.0  # by then a readiness probe has been answered


def diagnose(
    pods: Iterable[Object],
    *,
    deployment: Object | None = None,
    unbound: Iterable[str] = (),
    pending_seconds: float = 0.0,
    now: float,
    shares_exceptions: bool = False,
    has_setup_fault: bool = False,
    start_log: str = "",
    last_reason: str = "",
) -> Diagnosis:
    """Explains from a client's pods why the client is or is not running.

    Args:
        unbound: The names of the volumes that are not bound.
        pending_seconds: How long no container has run, as far as the agent has observed.
        has_setup_fault: See `pod_start.has_setup_fault`.
        start_log: See `pod_start.read_start_log`.
        last_reason: The reason that was last reported.
    """
    pod = newest(pods)
    if pod is not None and _is_evicted_by_kueue(pod):
        return not_ready(reasons.PREEMPTED, "Kueue has evicted its pod, and the next pod goes back into the queue")
    # The exit code of a pod that was evicted or deleted is no crash. What matters is why it has no successor.
    if pod is None or ("deletionTimestamp" in pod["metadata"] and not running([pod])):
        failure = find(((deployment or {}).get("status") or {}).get("conditions"), "ReplicaFailure")
        if failure.get("status") == "True":
            missing = re.search(r"(service account) .* not found|no (PriorityClass) with", failure.get("message", ""))
            if missing:
                return not_placed(
                    reasons.POD_NOT_ADMITTED,
                    f"the {missing[1] or missing[2]} specified in the site file does not exist",
                )
            quota = re.search(r"exceeded quota: \S+, requested: (\S+),", failure.get("message", ""))
            if quota:
                lacking = re.findall(r"(?:requests\.|limits\.)?([A-Za-z0-9./-]{1,64})=", quota[1])
                return not_placed(reasons.POD_NOT_ADMITTED, "a quota in the silo's cluster is exhausted", lacking)
            return not_placed(
                reasons.POD_NOT_ADMITTED,
                "the silo's cluster cannot create the pod: a quota, Pod Security or admission forbids it",
            )
        return _pending(pending_seconds)
    if queued([pod]):
        return not_ready(reasons.QUEUED, "its pod is waiting for admission by a queue in the silo's cluster")
    diagnosis = _path_diagnosis(pod) or _image_diagnosis(pod, start_log, last_reason)
    diagnosis = diagnosis or _container_diagnosis(pod, now, shares_exceptions)
    return diagnosis or _pod_diagnosis(pod, list(unbound), pending_seconds, has_setup_fault, now)


def newest(pods: Iterable[Object]) -> Object | None:
    """Returns the newest pod. One that is being deleted counts only if there is no other."""
    return max(pods, key=_age, default=None)


def final_round(pods: Iterable[Object], job_uid: str) -> int | None:
    """Returns the round of the final model if a client of this job has ended with it in its state volume."""
    rounds = map(final_of, last_messages(pods, job_uid))
    return next((round_ for round_ in rounds if round_ is not None), None)


def last_messages(pods: Iterable[Object], job_uid: str) -> Iterator[str]:
    """Yields the messages that clients of this job have left when the job had ended."""
    for pod in pods:
        if (pod["metadata"].get("labels") or {}).get(JOB_UID) == job_uid:
            for ended in _ends(_container(pod)):
                if ended.get("exitCode") == 0:
                    yield ended.get("message") or ""


def rounds_until_stopped(pods: Iterable[Object], known: Mapping[str, str] | None = None) -> dict[str, str]:
    """Returns ``known`` with the rounds of the containers that have ended before their job did, by the job's uid.

    The message with the highest round counts, because an evicted pod can be listed for longer than its successor.
    """
    rounds_by_job = dict(known or {})
    for pod in sorted(pods, key=_age):
        uid = (pod["metadata"].get("labels") or {}).get(JOB_UID, "")
        for ended in reversed(list(_ends(_container(pod)))):
            rounds = rounds_so_far(ended.get("message") or "")
            if rounds is not None:
                rounds_by_job[uid] = max(rounds, rounds_by_job.get(uid, ""), key=_highest_round)
    return rounds_by_job


def _highest_round(rounds: str) -> int:
    return max(map(int, re.findall("[0-9]+", rounds)), default=0)


def running(pods: Iterable[Object]) -> bool:
    """Whether any container runs. `pending_seconds` counts the time until then."""
    return any("running" in (_container(pod).get("state") or {}) for pod in pods)


def has_paused(pod: Object) -> bool:
    """Whether the pod's client has paused. The kubelet starts its container again, which then only waits."""
    ends = _ends(_container(pod))
    return any(end.get("exitCode") == exit_codes.PAUSED or says_paused(end.get("message") or "") for end in ends)


def queue_wait(pod: Object) -> QueueWait:
    """Returns the time from the pod's creation until it got a node, which includes its wait for Kueue."""
    metadata = pod["metadata"]
    scheduled = find((pod.get("status") or {}).get("conditions"), "PodScheduled")
    ended = scheduled.get("lastTransitionTime") if scheduled.get("status") == "True" else None
    ended = ended or metadata.get("deletionTimestamp")
    return QueueWait(seconds(metadata["creationTimestamp"]), seconds(ended) if ended else None)


def queued(pods: Iterable[Object]) -> bool:
    """Whether a scheduling gate holds a pod back, which is how Kueue queues the pods of a Deployment."""
    return any((pod.get("spec") or {}).get("schedulingGates") for pod in pods)


def _is_evicted_by_kueue(pod: Object) -> bool:
    """Kueue sets this condition on a pod before it deletes the pod."""
    return find((pod.get("status") or {}).get("conditions"), "TerminationTarget").get("status") == "True"


def _age(pod: Object) -> tuple[bool, str, str]:
    metadata = pod["metadata"]
    return "deletionTimestamp" not in metadata, metadata.get("creationTimestamp") or "", metadata["name"]


def _container(pod: Object) -> Object:
    statuses = (pod.get("status") or {}).get("containerStatuses") or []
    return next((status for status in statuses if status.get("name") == "client"), {})


def _ends(status: Object) -> Iterable[Object]:
    for state in (status.get("state"), status.get("lastState")):
        ended = (state or {}).get("terminated")
        if ended:
            yield ended


def _path_diagnosis(pod: Object) -> Diagnosis | None:
    """Returns None unless the check of the data's paths keeps the client from starting."""
    statuses = (pod.get("status") or {}).get("initContainerStatuses") or []
    status: Object = next((status for status in statuses if status.get("name") == path_check.CONTAINER), {})
    if ((status.get("state") or {}).get("waiting") or {}).get("reason") in PULLING:
        return not_ready(
            reasons.IMAGE_PULL, "the pod's node cannot pull the agent's image, which checks the dataset's paths"
        )
    if next(iter(_ends(status)), {}).get("exitCode") == path_check.MISSING:
        where = f"see the log of the pod's container {path_check.CONTAINER} for the path"
        return failed(reasons.DATA_MISSING, f"a subPath of the dataset does not exist in its volume; {where}", DATA)
    return None


def _image_diagnosis(pod: Object, start_log: str, last_reason: str) -> Diagnosis | None:
    """Returns None unless the job's image cannot run on the pod's node."""
    statuses = (probe_status(pod.get("status") or {}), _container(pod))
    if any(map(image_faults.lacks_umbel, statuses)):
        return not_ready(reasons.IMAGE_LACKS_UMBEL, "the image lacks Umbel; build it on Umbel's client image")
    was_wrong = last_reason == reasons.WRONG_ARCHITECTURE
    if any(image_faults.has_wrong_architecture(each, log=start_log, was_wrong=was_wrong) for each in statuses):
        return not_ready(reasons.WRONG_ARCHITECTURE, "the image is not built for the CPU architecture of its node")
    return None


def _container_diagnosis(pod: Object, now: float, shares_exceptions: bool) -> Diagnosis | None:
    """Returns None if no container has been started yet."""
    status = _container(pod)
    state = status.get("state") or {}
    last = next(iter(_ends(status)), None)
    waiting = (probe_waiting(pod.get("status") or {}) or state.get("waiting") or {}).get("reason") or ""
    if waiting in PULLING:
        return not_ready(
            reasons.IMAGE_PULL, "the image cannot be pulled; check its name, and that the silo has access to it"
        )
    if waiting in CONFIGURING:
        return not_ready(
            reasons.CONFIG_ERROR, f"the container cannot be started ({waiting}): a Secret, volume or command is wrong"
        )
    if probe_end(pod.get("status") or {}).get("exitCode"):
        return not_ready(
            reasons.CONFIG_ERROR,
            "the silo cannot confirm that the dataset is read-only; see the output of the pod's probe",
        )
    if "running" in state:
        started = state["running"].get("startedAt")
        alive = now - seconds(started) if started else SETTLED_SECONDS
        if last is None or alive >= SETTLED_SECONDS or last.get("exitCode") in (exit_codes.DONE, exit_codes.STOPPED):
            return _running(pod, alive)
        return replace(_end_diagnosis(last, shares_exceptions), again=max(0.5, SETTLED_SECONDS - alive))
    if last is None:
        return None
    if last.get("exitCode") in (exit_codes.DONE, exit_codes.STOPPED):
        return not_ready(reasons.PENDING, "the client exited and is restarting")
    return _end_diagnosis(last, shares_exceptions)


def _running(pod: Object, alive: float) -> Diagnosis:
    """Only a client with a GPU has a readiness probe, which fails while the GPU is not visible."""
    runs = ready(reasons.RUNNING, "the client is running")
    containers = (pod.get("spec") or {}).get("containers") or ()
    probed = any(one.get("name") == "client" and "readinessProbe" in one for one in containers)
    if not probed or _container(pod).get("ready") or "deletionTimestamp" in pod["metadata"]:
        return runs
    return without_gpu() if alive >= PROBED_SECONDS else Diagnosis(runs.ready, PROBED_SECONDS - alive)


def _end_diagnosis(last: Object, shares_exceptions: bool) -> Diagnosis:
    code = last.get("exitCode")
    message = last.get("message") or ""
    if last.get("reason") == "OOMKilled":
        return failed(reasons.OOM_KILLED, "the client exceeded its memory limit", MEMORY)
    if code == exit_codes.MISCONFIGURED:
        words = (
            "the server rejected the client, or the client's code failed (exit code 2); see the client's log in the "
            "silo"
        )
        diagnosis = gave_up(message, shares_exceptions) or not_ready(reasons.REFUSED, words)
        settings = settings_to_raise(message)
        if settings:
            words = f"the model does not fit; raise {settings} or more, and apply the job as a new one"
            return replace(not_ready(reasons.REFUSED, words), failure=diagnosis.failure)
        return diagnosis
    return not_ready(reasons.CRASH_LOOP, f"the client ended with exit code {code} and is restarting")


def _pod_diagnosis(
    pod: Object, unbound: list[str], pending_seconds: float, has_setup_fault: bool, now: float
) -> Diagnosis:
    phase = (pod.get("status") or {}).get("phase")
    if phase == "Failed":
        reason = (pod.get("status") or {}).get("reason") or ""
        known = reason if re.fullmatch(r"[A-Za-z]{1,64}", reason) else "Failed"
        return not_ready(
            reasons.PENDING, f"its pod was terminated by the silo's cluster ({known}) and is being replaced"
        )
    scheduled = find((pod.get("status") or {}).get("conditions"), "PodScheduled")
    if scheduled.get("status") == "False" and scheduled.get("reason") in ("Unschedulable", "SchedulerError"):
        message = scheduled.get("message") or ""
        # Most volumes are bound only when their pod has a node. So only the scheduler's message tells whether it waits
        # for an unbound volume.
        if unbound and re.search("volume|free storage", message, re.IGNORECASE):
            return not_ready(reasons.VOLUME_NOT_BOUND, f"not bound: {', '.join(unbound)}")
        lacking = re.findall(r"Insufficient ([A-Za-z0-9./-]{1,64}?)[,.;]?(?=\s|$)", message)
        return not_placed(reasons.UNSCHEDULABLE, "the pod cannot be scheduled on any of the silo's nodes", lacking)
    pending = _pending(pending_seconds)
    if not pod_start.is_being_created(pod):
        return pending
    scheduled_at = scheduled.get("lastTransitionTime")
    seconds_on_node = min(pending_seconds, now - seconds(scheduled_at)) if scheduled_at else pending_seconds
    pulling = while_pulling(pending, pending_seconds, seconds_without_node=pending_seconds - seconds_on_node)
    diagnosis = pending if has_setup_fault else pulling
    return replace(diagnosis, again=min(diagnosis.again or math.inf, pod_start.RECHECK_SECONDS))


def _pending(pending_seconds: float) -> Diagnosis:
    words = "its pod is starting"
    if pending_seconds >= PENDING_SECONDS:
        return not_ready(reasons.STILL_PENDING, f"{words}, for more than {PENDING_SECONDS / 60:.0f} minutes")
    return not_ready(reasons.PENDING, words, PENDING_SECONDS - pending_seconds)
