"""What a site gives its clients: access to a data set, a place on its nodes, and the right to run an algorithm."""

from pathlib import Path
from typing import Any

import pytest
from unit.operator.agent.silo import NOW, RUNNING, UNASKED, World, client, federated_client, pod, site_file
from unit.operator.api_fake import Api

from umbel.client.environment import gpus
from umbel_operator.agent.backends.kubernetes import manifests
from umbel_operator.agent.backends.kubernetes.diagnosis import diagnose
from umbel_operator.agent.backends.local import client_command
from umbel_operator.agent.decisions.policy import decide
from umbel_operator.agent.maintenance import check
from umbel_operator.agent.settings.site import BackendName, SiteError, SiteFile, check_backend
from umbel_operator.agent.values import federatedclient
from umbel_operator.agent.values.federatedclient import FederatedClient, ServerAddress
from umbel_operator.agent.values.request import client_of, request_of, requests_text
from umbel_operator.api.conditions import timestamp

SERVER = ServerAddress("grpcs://127.0.0.1:8443", "server")
WARD = {
    "volumeClaim": "scans",
    "env": {"PGHOST": "db"},
    "secretEnv": [{"name": "PGPASSWORD", "secret": "db", "key": "password"}],
    "volumes": [
        {"mountPath": "/certs", "secret": "db-tls"},
        {"mountPath": "/cache", "volumeClaim": "cache", "subPath": "cache", "readOnly": False},
        {"mountPath": "/models", "volumeClaim": "scans", "subPath": "models"},
    ],
    "serviceAccountName": "reader",
    "supplementalGroups": [4000],
    "egress": [{"cidr": "10.7.0.1/32", "ports": [5432]}],
}
SITE = site_file(datasets={"ward": WARD, "named": {}})


def pod_of(asked: FederatedClient, site: SiteFile) -> Any:
    return manifests.deployment(asked, site, "here", SERVER, 1)["spec"]["template"]["spec"]


@pytest.mark.parametrize(("dataset", "options"), [({"weight": 200}, ["--weight=200"]), ({}, [])])
def test_pods_and_processes_get_the_weight_of_their_data_set(dataset: Any, options: list[str]) -> None:
    asked, site = client(dataset="ward"), site_file(datasets={"ward": dataset})
    of_process = client_command.arguments(asked, site, SERVER, Path("client"), None, (), 10)
    for arguments in (pod_of(asked, site)["containers"][0]["args"], of_process):
        assert [word for word in arguments if word.startswith("--weight")] == options


def test_a_client_gets_what_its_data_set_needs() -> None:
    made = pod_of(client(dataset="ward"), SITE)
    (container,) = made["containers"]
    assert (made["serviceAccountName"], made["automountServiceAccountToken"]) == ("reader", False)
    assert made["securityContext"]["supplementalGroups"] == [4000]
    assert container["env"][-2:] == [
        {"name": "PGHOST", "value": "db"},
        {"name": "PGPASSWORD", "valueFrom": {"secretKeyRef": {"name": "db", "key": "password"}}},
    ]
    assert [(m["name"], m["mountPath"], m["readOnly"]) for m in container["volumeMounts"][-4:]] == [
        ("data", "/data", True),
        ("secret-0", "/certs", True),
        ("claim-1", "/cache", False),
        ("data", "/models", True),
    ]
    assert str(made["volumes"]).count("scans") == 1
    assert "10.7.0.1/32" in str(manifests.network_policy(client(dataset="ward"), SITE, "here", SERVER))


def test_a_client_of_another_data_set_gets_none_of_it() -> None:
    assert pod_of(client(), SITE) == pod_of(client(), site_file())
    assert "10.7.0.1" not in str(manifests.network_policy(client(), SITE, "here", SERVER))


@pytest.mark.parametrize(
    ("backend", "dataset", "fault"),
    [
        ("kubernetes", {"secretEnv": [{"name": "A", "value": "hunter2"}]}, "secretEnv[0].value: unknown field"),
        ("kubernetes", {"secretEnv": [{"name": "A"}]}, "requires either secret or file"),
        ("kubernetes", {"secretEnv": [{"name": "A", "file": "/a"}]}, "file: does not apply to a pod; set secret"),
        ("kubernetes", {"env": {"A": "hunter2"}, "secretEnv": [{"name": "A", "secret": "a"}]}, "has A twice"),
        ("kubernetes", {"volumes": [{"mountPath": "/run", "secret": "a"}]}, "overlaps Umbel's /run/umbel/tls"),
        ("kubernetes", {"volumes": [{"mountPath": "/data/x", "secret": "a"}]}, "overlaps Umbel's /data"),
        ("process", {"secretEnv": [{"name": "A", "secret": "a"}]}, "the backend process; set file"),
        ("process", {"volumes": [{"mountPath": "/m", "path": "/m"}]}, "list the folders in env"),
    ],
)
def test_mistakes(backend: BackendName, dataset: dict[str, Any], fault: str) -> None:
    with pytest.raises(SiteError, match=r"datasets\.ward") as error:
        check_backend(site_file(datasets={"ward": dataset}), backend)
    assert fault in str(error.value)
    assert "hunter2" not in str(error.value)


async def test_the_check_names_a_missing_secret_and_a_missing_key() -> None:
    silo: Any = Api()
    silo.put("Secret", "db", "here", data={"pasword": "aHVudGVyMg=="})
    assert [fault.partition(";")[0] async for _, fault in check.secrets(silo, "here", SITE)] == [
        "Secret db-tls not found in namespace here",
        "Secret db in namespace here has no key password",
    ]


def test_affinity_and_priority() -> None:
    affinity = {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [{"topologyKey": "rack"}]}}
    made = pod_of(client(), site_file(pods={"affinity": affinity, "priorityClassName": "low"}))
    assert (made["affinity"], made["priorityClassName"]) == (affinity, "low")


def test_a_pod_has_a_rank_for_each_task_and_the_cpus_and_gpus_of_all() -> None:
    limits = {"umbel.dev/tasks": 3, "cpu": "2", "nvidia.com/gpu": 1, "memory": "8Gi"}
    asked = client(resources={"limits": limits, "requests": {"cpu": "500m"}})
    ceilings = {"cpu": "6", "nvidia.com/gpu": "3", "memory": "8Gi"}
    site = site_file(pods={"ceilings": ceilings})
    assert decide(asked, site, {}).allowed
    (container,) = pod_of(asked, site)["containers"]
    assert container["resources"]["limits"] == ceilings
    assert container["resources"]["requests"]["cpu"] == "1500m"
    assert "--ranks=3" in container["args"]
    assert {"name": "OMP_NUM_THREADS", "value": "2"} in container["env"]
    for lower in ({"cpu": "5"}, {"nvidia.com/gpu": "2"}, {"umbel.dev/tasks": "2"}):
        assert decide(asked, site_file(pods={"ceilings": ceilings | lower}), {}).reason == "OverCeiling"


def test_a_pod_is_on_one_node() -> None:
    one, two = (client(resources={"limits": {"umbel.dev/nodes": number}}) for number in "12")
    assert decide(two, SITE, {}).reason == "SingleTaskOnly"
    assert decide(one, SITE, {}).allowed
    assert pod_of(one, SITE) == pod_of(client(), SITE)


def test_a_pod_that_kueue_holds_is_queued_for_any_time() -> None:
    held = {**pod(), "spec": {"schedulingGates": [{"name": "kueue.x-k8s.io/admission"}]}}
    assert diagnose([held], pending_seconds=86_400, now=NOW).ready.reason == "Queued"


def test_a_kueue_eviction_is_reported_as_a_preemption() -> None:
    evicted = pod()
    evicted["metadata"]["deletionTimestamp"] = timestamp(NOW)
    evicted["status"] = {
        "conditions": [{"type": "TerminationTarget", "status": "True", "reason": "WorkloadEvictedDueToPreempted"}],
        "containerStatuses": [{"name": "client", "state": RUNNING}],
    }
    assert diagnose([evicted], now=NOW).ready.reason == "Preempted"
    evicted["status"]["containerStatuses"][0]["state"] = {"terminated": {"exitCode": 137}}
    assert diagnose([evicted], now=NOW).ready.reason == "Preempted"
    successor = {**pod(), "spec": {"schedulingGates": [{"name": "kueue.x-k8s.io/admission"}]}}
    assert diagnose([evicted, successor], now=NOW).ready.reason == "Queued"


def test_a_gpu_that_is_not_visible_is_reported(tmp_path: Path) -> None:
    world = World(tmp_path, resources={"limits": {"nvidia.com/gpu": "1"}})
    world.settle()
    world.sign()
    world.settle()
    spec = world.one("Deployment")["spec"]["template"]["spec"]
    assert {"name": gpus.REQUESTED, "value": "1"} in spec["containers"][0]["env"]
    assert spec["containers"][0]["readinessProbe"]["exec"]["command"][-1] == f"/state/{gpus.MISSING}"
    new = {"running": {"startedAt": timestamp(NOW - 1)}}
    for state, ready, reason in (
        (new, False, "Running"),
        (RUNNING, False, "GpuNotVisible"),
        (RUNNING, True, "Running"),
    ):
        world.pods = [{**pod(state=state), "spec": spec}]
        world.pods[0]["status"]["containerStatuses"][0]["ready"] = ready
        world.settle()
        assert world.said("Ready") == ("True", reason)


def test_only_an_algorithm_that_the_policy_lists_reaches_the_client_and_its_approval() -> None:
    asked = federated_client()
    asked["spec"]["app"]["algorithm"] = "rules:Mine"
    assert federatedclient.read(asked, ["other:*"]) == client()
    assert "algorithm" not in requests_text({"a": request_of(client())}), "earlier approvals stay valid"

    site = site_file(policy={"images": ["*"], "algorithms": ["rules:*"], **UNASKED})
    allowed = federatedclient.read(asked, site.policy.algorithms)
    assert {"name": "UMBEL_ALGORITHM", "value": "rules:Mine"} in pod_of(allowed, site)["containers"][0]["env"]
    assert client_command.environment(allowed, site, {}, {})["UMBEL_ALGORITHM"] == "rules:Mine"
    request = request_of(allowed)
    assert request.code == "ct.client:app+rules:Mine"
    assert request.fingerprint != request_of(client()).fingerprint
    assert [decide(client_of(request, site.silo), one, {}).allowed for one in (site, SITE)] == [True, False]
