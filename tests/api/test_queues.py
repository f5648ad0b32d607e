"""Two jobs in two Kubernetes silos whose pods are held by scheduling gates, with the real operator and agents.

An admission policy adds Kueue's gate to every client's pod. There is no node, so the test admits and starts the pods,
and the jobs' servers are simulated.
"""

import json
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from umbel_cluster import plane, tools
from umbel_cluster.api import Api

from umbel_operator.api.conditions import timestamp
from umbel_operator.hub.job_queue import DEADLOCK_SECONDS

from .joining import Agent, Hub
from .operator_process import PATIENCE, condition, manifest, status, until
from .played import playing

pytestmark = [
    pytest.mark.api,
    pytest.mark.skipif(tools.oldest(), reason="MutatingAdmissionPolicy came with Kubernetes 1.34, as a beta"),
]
NORTH, SOUTH = SILOS = ["gated-north", "gated-south"]
QUEUE = "kueue.x-k8s.io/queue-name"


@pytest.fixture
def gates(api: Api) -> Iterator[None]:
    """Gates the pods that have the queue's label."""
    rules = [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]}]
    gate = '{"name": "kueue.x-k8s.io/admission"}'
    patch = {"expression": f'[JSONPatch{{op: "add", path: "/spec/schedulingGates", value: [{gate}]}}]'}
    policy = {
        "matchConstraints": {"resourceRules": rules, "objectSelector": {"matchLabels": {QUEUE: "gpu"}}},
        "mutations": [{"patchType": "JSONPatch", "jsonPatch": patch}],
        "failurePolicy": "Fail",
        "reinvocationPolicy": "Never",
    }
    common = {"apiVersion": f"admissionregistration.k8s.io/{plane.mutating_policies()}", "metadata": {"name": "gates"}}
    items = [
        {**common, "kind": "MutatingAdmissionPolicy", "spec": policy},
        {**common, "kind": "MutatingAdmissionPolicyBinding", "spec": {"policyName": "gates"}},
    ]
    objects = json.dumps({"apiVersion": "v1", "kind": "List", "items": items})
    api.kubectl("apply", "-f", "-", input=objects)
    probe = ("run", "probe", "--image=any", f"--labels={QUEUE}=gpu", "--dry-run=server", "-o", "json")
    until(lambda: "schedulingGates" in api.kubectl(*probe), "pods are gated")
    yield
    api.kubectl("delete", "-f", "-", input=objects)


@pytest.fixture
def silos(hub: Hub, gates: None, tmp_path: Path) -> Iterator[None]:
    with ExitStack() as stack:
        for silo in SILOS:
            hub.api.kubectl("create", "namespace", silo)
            agent = Agent(silo, tmp_path)
            stack.callback(agent.stop)
            agent.start_as_in_a_pod(hub.api.kubeconfig, hub.invite(silo), pods={"labels": {QUEUE: "gpu"}})
            until(lambda silo=silo: hub.condition(silo, "Ready").get("status") == "True", "alive", told=agent.log)
        stack.callback(hub.api.kubectl, "delete", "fj", "older", "younger", "--ignore-not-found", "--timeout=60s")
        yield


def pods(api: Api, silo: str, job: str) -> list[dict[str, Any]]:
    return api.client.listed(f"/api/v1/namespaces/{silo}/pods", f"umbel.dev/job={job}")


def gated_pod(api: Api, silo: str, job: str) -> dict[str, Any]:
    (pod,) = until(lambda: [pod for pod in pods(api, silo, job) if "schedulingGates" in pod["spec"]], "a gated pod")
    return dict(pod)


def admit(api: Api, silo: str, job: str) -> None:
    """Removes the gate as Kueue would, and reports the client as running as a kubelet would."""
    path = f"/api/v1/namespaces/{silo}/pods/{gated_pod(api, silo, job)['metadata']['name']}"
    assert api.client.status("PATCH", path, {"spec": {"schedulingGates": None}}) == 200
    state = {"running": {"startedAt": timestamp(0)}}
    client = {"name": "client", "image": "any", "imageID": "", "ready": True, "restartCount": 0, "state": state}
    body = {"status": {"phase": "Running", "containerStatuses": [client]}}
    assert api.client.status("PATCH", f"{path}/status", body) == 200


def test_the_younger_job_yields_after_a_preemption(hub: Hub, silos: None) -> None:
    api = hub.api

    def await_state(job: str, reason: str, seconds: float = PATIENCE) -> None:
        until(lambda: condition(api, job, "Progressing").get("reason") == reason, f"{job}: {reason}", seconds, hub.log)

    def submit(job: str) -> None:
        api.kubectl("apply", "-f", "-", input=json.dumps(manifest(job, SILOS, privacy={"minCohort": 2})))

    submit("older")
    with playing(api, "older", epoch=1, rounds=1, silos=2):
        for silo in SILOS:
            admit(api, silo, "older")
        until(lambda: condition(api, "older", "SilosReady").get("status") == "True", "both run", told=hub.log)
        (deployment,) = api.client.listed(f"/apis/apps/v1/namespaces/{NORTH}/deployments", "umbel.dev/job=older")
        assert deployment["metadata"]["labels"][QUEUE] == "gpu"

        submit("younger")
        with playing(api, "younger", epoch=1, rounds=1, silos=2):
            await_state("younger", "WaitingForQueuedSilos")
            until(lambda: status(api, "younger")["silos"].get("queued") == 2, "queued in both silos")

            # A preemption sends the older job to the back of one queue.
            api.kubectl("delete", "pod", "-n", NORTH, "-l", "umbel.dev/job=older")
            admit(api, NORTH, "younger")
            await_state("older", "WaitingForQueuedSilos")
            assert "WaitingForQueuedSilos" in api.kubectl("get", "fj", "older")
            places = [pod["metadata"]["uid"] for pod in (gated_pod(api, NORTH, "older"), *pods(api, SOUTH, "older"))]
            await_state("younger", "WaitingForTurn", DEADLOCK_SECONDS + PATIENCE)

        until(lambda: not any(pods(api, silo, "younger") for silo in SILOS), "the younger job has left both silos")
        assert [pod["metadata"]["uid"] for silo in SILOS for pod in pods(api, silo, "older")] == places
        assert condition(api, "younger", "Admitted")["reason"] == "WaitingForTurn"
        admit(api, NORTH, "older")
        await_state("older", "Training")
        for silo in SILOS:
            gated_pod(api, silo, "younger")
