"""Runs a trial as a pod that may make no connection, with the administrator's own rights in the silo's cluster."""

import asyncio
import json
from collections.abc import Mapping
from dataclasses import replace
from datetime import UTC, datetime

from umbel.common.contracts import exit_codes, trial_messages
from umbel.errors import CliError
from umbel.status import reasons
from umbel_operator import kube
from umbel_operator.agent.backends.kubernetes import datasets, diagnosis, manifests, path_check
from umbel_operator.agent.backends.kubernetes.backend import count_trial_pods, find_agent_image
from umbel_operator.agent.backends.kubernetes.manifests import TRIAL_OF, Object
from umbel_operator.agent.backends.kubernetes.snapshot_pod import SUFFIX
from umbel_operator.agent.backends.local import client_command
from umbel_operator.agent.confinement.in_pod import probe_waiting, probe_warning, with_probe
from umbel_operator.agent.decisions import client_variables
from umbel_operator.agent.settings.site_datasets import STATE
from umbel_operator.agent.storage.reading_pods import no_connections
from umbel_operator.agent.trials.trial import POLL_SECONDS, Trial
from umbel_operator.agent.values.federatedclient import CLIENT, SILO, TRIAL, ServerAddress
from umbel_operator.api import names, pod_defaults
from umbel_operator.api.evictions import find_eviction
from umbel_operator.kube.shared_claims import ClaimFollower

AFTER_EVICTION = {
    reasons.EVICTED_FOR_DISK: "the job's author must raise ephemeral-storage in spec.silos[].resources",
    reasons.EVICTED_FOR_MEMORY: "the job's author must raise memory in spec.silos[].resources",
}
CONTAINER = "client"
MODEL_FOLDER = "/umbel-trial-model"
OUT_OF_REACH = (0, 502, 503, 504)  # statuses of an API server that restarts, or of a link that is down


async def run_in_pod(trial: Trial, api: kube.Kube, namespace: str) -> int:
    """Returns the exit code. Raises CliError, ApiError or AccessError."""
    name = trial.client.name
    silo = trial.site.silo

    async def count_others() -> int:
        deployments = await api.list(kube.DEPLOYMENT, namespace, selector=f"{SILO}={silo},{CLIENT}")
        running = sum(bool(deployment["spec"]["replicas"]) for deployment in deployments)
        return running + await count_trial_pods(api, namespace, silo)

    pod = trial_pod(trial, namespace, await find_agent_image(api, namespace), await api.labels_to_add())
    await trial.wait_for_turn(count_others)
    try:
        await api.create(no_connections(name, namespace))
        await _set_owner(trial, api, namespace, await api.create(pod))
        return await _follow(trial, api, namespace, ClaimFollower(api, pod))
    finally:
        await api.delete(kube.POD, name, namespace, grace_seconds=1)
        while await api.get(kube.POD, name, namespace) is not None:  # noqa: ASYNC110
            await asyncio.sleep(POLL_SECONDS)
        await api.delete(kube.NETWORK_POLICY, name, namespace)


async def _set_owner(trial: Trial, api: kube.Kube, namespace: str, pod: Object | None) -> None:
    """Lets the policy and a snapshot go with the pod, and no sooner, in case this command is killed."""
    name = trial.client.name
    owners = [{"apiVersion": "v1", "kind": "Pod", "name": name, "uid": pod["metadata"]["uid"]}] if pod else []
    owned = {"metadata": {"ownerReferences": owners}}
    await api.patch(kube.NETWORK_POLICY, name, namespace, owned)
    if trial.site.datasets[trial.client.dataset].volume_claim == name + SUFFIX:
        for kind in (kube.PVC, kube.NETWORK_POLICY):
            await api.patch(kind, name + SUFFIX, namespace, owned)


async def _follow_claims(trial: Trial, api: kube.Kube, namespace: str, follower: ClaimFollower, pod: Object) -> str:
    """Moves the pod to the node of its claims if it has to. Returns what it waits for there, or ""."""
    if await follower.has_to_move(pod):
        await _set_owner(trial, api, namespace, None)  # or the next pod would lose its NetworkPolicy
        await _set_owner(trial, api, namespace, await follower.move())
    return f"pod {follower.holder} is using one of its volumes" if follower.holder else ""


def trial_pod(
    trial: Trial,
    namespace: str,
    agent_image: path_check.AgentImage | None,
    common_labels: Mapping[str, str] | None = None,
) -> Object:
    """Returns the pod that the job's client would get, with another command, without a key, and with a state that goes
    with the pod. It lacks a client's labels, so neither the agent nor the outlet takes it for one."""
    client = trial.client
    site = trial.site
    deployment = manifests.deployment(replace(client, terms=""), site, namespace, ServerAddress("", ""), 1)
    deployment = manifests.with_eviction_settings(deployment)
    template = with_probe(path_check.with_path_check(deployment, agent_image))["spec"]["template"]
    pod = template["spec"]
    (container,) = pod["containers"]
    variables = trial.variables(data=datasets.data_path(site.datasets[client.dataset]), state=STATE)
    variables |= client_variables.gpu(client, site)
    container["env"] += [{"name": name, "value": value} for name, value in variables.items()]
    container["command"] = client_command.python("python3", trial_messages.MODULE)
    del container["args"]
    container["volumeMounts"] = [mount for mount in container["volumeMounts"] if mount["name"] != "tls"]
    volumes = [volume for volume in pod["volumes"] if volume["name"] not in ("tls", "state")]
    pod |= {"volumes": [*volumes, {"name": "state", "emptyDir": {}}], "restartPolicy": "Never"}
    if trial.request.model_folder:  # only the model outlasts the pod, and not what else the job's code has saved
        pod["volumes"].append({"name": "trial-model", "persistentVolumeClaim": {"claimName": client.name}})
        container["volumeMounts"].append({"name": "trial-model", "mountPath": trial.request.model_folder})
    pod["activeDeadlineSeconds"] = client.deadline
    labels = {**site.pods.labels, names.MANAGED_BY: "umbel", TRIAL_OF: site.silo, TRIAL: client.name}
    metadata = {**template["metadata"], "name": client.name, "namespace": namespace, "labels": labels}
    return pod_defaults.add_to_pod(
        {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": pod}, common_labels
    )


async def _follow(trial: Trial, api: kube.Kube, namespace: str, follower: ClaimFollower) -> int:
    """Shows the pod's output until it has ended. It asks again and again, since a stream would not last for hours."""
    name = trial.client.name
    last_lines: list[bytes] = []  # the log's last answer, each line with its time
    last_notice = ""  # so that each is printed once
    has_warned = False
    while True:
        try:
            pod = await api.get(kube.POD, name, namespace)
            if pod is None:
                raise CliError(f"the trial's pod {name} was deleted; try again")
            status = pod.get("status") or {}
            if not has_warned and probe_warning(status):
                trial.tell(f"warning: {probe_warning(status)}")
                has_warned = True
            states = {entry["name"]: entry.get("state") for entry in status.get("containerStatuses") or ()}
            state = states.get(CONTAINER) or {}
            if "running" in state or "terminated" in state:
                last_lines = await _show_new_lines(trial, api, namespace, last_lines)
        except kube.ApiError as error:
            if error.status not in OUT_OF_REACH:
                raise
            if last_notice != error.reason:
                trial.tell(f"the trial is still running, but the silo's API server is not responding: {error}")
                last_notice = error.reason
            await asyncio.sleep(POLL_SECONDS)
            continue
        if cause := find_eviction(pod):
            raise CliError(f"the trial's pod was evicted ({cause}); {AFTER_EVICTION.get(cause, 'try again')}")
        if "terminated" in state:
            return int(state["terminated"]["exitCode"])
        if status.get("phase") == "Failed":
            trial.tell(f"the trial's pod has failed: {_why_failed(status)}")
            return exit_codes.FAILED
        waiting = await _follow_claims(trial, api, namespace, follower, pod) or _why_waiting(trial, status, state)
        if waiting and waiting != last_notice:
            trial.tell(f"the trial's pod is waiting: {waiting}")
            last_notice = waiting
        await asyncio.sleep(POLL_SECONDS)


async def _show_new_lines(trial: Trial, api: kube.Kube, namespace: str, before: list[bytes]) -> list[bytes]:
    """Shows the lines that are not in ``before``. Kubernetes answers from the start of a second, so some repeat."""
    since = _second_of(before[-1]) if before else "2000-01-01T00:00:00Z"
    blocks = api.read_log(trial.client.name, CONTAINER, namespace, since_time=since)
    lines = b"".join([block async for block in blocks]).split(b"\n")[:-1]
    already_shown = set(before)
    for line in lines:
        if line not in already_shown:
            trial.show(line.partition(b" ")[2] + b"\n")
    return lines or before


def _second_of(line: bytes) -> str:
    """Returns the second of a log line in UTC. The time before the line is in the time zone of the pod's node."""
    time = datetime.fromisoformat(line.partition(b" ")[0].decode())
    return time.astimezone(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def _why_failed(status: Object) -> str:
    checks = (entry.get("state", {}).get("terminated", {}) for entry in status.get("initContainerStatuses") or ())
    failures = (check["message"].strip() for check in checks if "message" in check and check.get("exitCode") != 0)
    return str(next(failures, status.get("message", "")))


def _why_waiting(trial: Trial, status: Object, state: Object) -> str:
    """Returns why the trial's pod is not scheduled yet, or "".

    Raises:
        CliError: If waiting will not help.
    """
    waiting = probe_waiting(status) or state.get("waiting") or {}
    if waiting.get("reason") in diagnosis.PULLING:
        remedy = "the job's author must push it, or you must set pods.imagePullSecrets"
        raise CliError(f"the image {trial.client.image} cannot be pulled; {remedy}")
    if waiting.get("reason") in diagnosis.CONFIGURING:
        raise CliError(f"the trial's pod cannot start: {json.dumps(waiting.get('message'))}; correct the site file")
    for condition in status.get("conditions") or ():
        if condition["type"] == "PodScheduled" and condition["status"] == "False":
            return str(condition.get("message", ""))
    return ""
