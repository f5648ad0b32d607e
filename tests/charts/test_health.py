"""How Argo CD, Helm and Flux judge a job and a Silo, by the statuses that the operator has written.

The API server, the operator and Helm are real, and Helm has the kstatus library of Flux. Argo CD's health checks run in
Lua 5.1, and Flux's expressions in the API server's CEL interpreter.
"""

import contextlib
import json
import os
import re
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml
from api.operator_process import Operator, beat, condition, install, manifest, until
from api.played import playing
from commands import umbel
from docs.text import blocks
from umbel_cluster import charts
from umbel_cluster.api import Api, serving
from umbel_cluster.rest import UMBEL
from umbel_cluster.tools import ClusterError, built

from umbel_operator.agent.loop import heartbeat
from umbel_operator.api import names
from umbel_operator.api.conditions import find, timestamp

from .argocd import LAYOUT, health

pytestmark = pytest.mark.api

SILOS = ["one", "two", "three"]


@pytest.fixture(scope="module")
def api(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Api]:
    folder = tmp_path_factory.mktemp("api")
    with serving(folder) as served:
        install(served, SILOS)
        operator = Operator(served.kubeconfig_for("umbel-system", "umbel-operator"), folder)
        operator.start()
        try:
            until(lambda: '"ready"' in operator.log(), "the operator", told=operator.log)
            yield served
        finally:
            operator.kill()


def helm_wait(api: Api, folder: Path, obj: dict[str, Any], seconds: int) -> None:
    """Installs or upgrades a chart that has only this object."""
    (folder / "templates").mkdir(exist_ok=True)
    (folder / "Chart.yaml").write_text("{apiVersion: v2, name: study, version: 1.0.0}")
    (folder / "templates/object.yaml").write_text(yaml.safe_dump(obj))
    wait = ("--wait", f"--timeout={seconds}s")
    charts.helm("upgrade", "--install", obj["metadata"]["name"], folder, *wait, kubeconfig=api.kubeconfig)


def health_in_argo(api: Api, name: str) -> str:
    return health(api.client.find(f"{UMBEL}/namespaces/default/federatedjobs/{name}"))[0]


def test_a_failed_job_fails_the_release(api: Api, tmp_path: Path) -> None:
    api.kubectl("create", "configmap", "failing-server")  # a name that the job needs
    job = manifest("failing", SILOS)
    with contextlib.suppress(ClusterError):  # Helm may look before the operator does
        helm_wait(api, tmp_path, job, 3)
    stalled = until(lambda: condition(api, "failing", "Stalled"), "the failure")
    assert (stalled["status"], stalled["reason"]) == ("True", "NameTaken")
    with pytest.raises(ClusterError, match="Failed"):
        helm_wait(api, tmp_path, job, 3)
    assert health_in_argo(api, "failing") == "Degraded"


def test_helm_does_not_wait_for_a_jobs_end_but_fails_on_an_edit_after_it(api: Api, tmp_path: Path) -> None:
    def health_when(state: str) -> str:
        until(lambda: condition(api, "healthy", "Progressing").get("reason") == state, state)
        return health_in_argo(api, "healthy")

    job = manifest("healthy", SILOS, suspend=True)
    helm_wait(api, tmp_path, job, 60)
    assert health_when("Suspended") == "Suspended"
    job["spec"]["suspend"] = False
    helm_wait(api, tmp_path, job, 60)
    assert health_when("Starting") == "Progressing"
    with playing(api, "healthy", epoch=1, rounds=1, silos=3) as server:
        assert health_when("Training") == "Healthy"
        server.completes()
        assert health_when("Complete") == "Healthy"
    assert not condition(api, "healthy", "Stalled")

    job["spec"]["rounds"]["total"] = 100
    with pytest.raises(ClusterError, match="Failed"):
        helm_wait(api, tmp_path, job, 10)
    assert condition(api, "healthy", "Stalled")["reason"] == "JobEnded"
    assert health_when("Complete") == "Degraded"


def test_a_rejected_edit_fails_the_release_until_it_is_reverted(api: Api, tmp_path: Path) -> None:
    job = manifest("edited", SILOS)
    job["spec"]["app"]["config"] = {"rate": 1}
    helm_wait(api, tmp_path, job, 60)
    until(lambda: api.client.find("/api/v1/namespaces/default/pods/edited-server-0"), "the server's pod")
    job["spec"]["app"]["config"] = {"rate": 2}
    with pytest.raises(ClusterError, match="Failed"):
        helm_wait(api, tmp_path, job, 10)
    assert condition(api, "edited", "Stalled")["reason"] == "InvalidSpec"
    assert health_in_argo(api, "edited") == "Degraded"
    job["spec"]["app"]["config"] = {"rate": 1}
    helm_wait(api, tmp_path, job, 60)
    assert health_in_argo(api, "edited") == "Progressing"


def test_a_refused_write_fails_the_release(api: Api, tmp_path: Path) -> None:
    api.kubectl("create", "namespace", "full")
    api.kubectl("create", "quota", "none", "-n", "full", "--hard=services=0")
    job = manifest("refused", SILOS, namespace="full")
    with contextlib.suppress(ClusterError):  # Helm may look before the operator does
        helm_wait(api, tmp_path, job, 3)
    path = f"{UMBEL}/namespaces/full/federatedjobs/refused"
    until(lambda: health(api.client.find(path))[0] == "Degraded", "the refusal")
    assert re.match("WriteRefused: .*quota", health(api.client.find(path))[1])
    with pytest.raises(ClusterError, match="Failed"):
        helm_wait(api, tmp_path, job, 3)


def test_a_job_that_no_operator_has_seen_has_no_status(api: Api, tmp_path: Path) -> None:
    """Otherwise `umbel hub restore` of 0.5 would drop its progress, and Helm would wait for another controller."""
    helm_wait(api, tmp_path, manifest("unseen", SILOS, managedBy="example.org/other"), 60)
    assert "status" not in api.client.find(f"{UMBEL}/namespaces/default/federatedjobs/unseen")
    assert health_in_argo(api, "unseen") == "Progressing"


def health_in_flux(api: Api, silo: str) -> str:
    """Evaluates the example's expressions in Flux's order, as the message of a policy that denies a dry run."""
    (check,) = yaml.safe_load((LAYOUT / "flux/silos.yaml").read_text())["spec"]["healthCheckExprs"]
    verdict = f"({check['failed']}) ? '<Failed>' : ({check['current']}) ? '<Current>' : '<InProgress>'"
    rule = {"apiGroups": ["umbel.dev"], "apiVersions": ["*"], "operations": ["UPDATE"], "resources": ["silos"]}
    policy = {
        "matchConstraints": {"resourceRules": [rule]},
        "validations": [
            {"expression": "!request.dryRun", "messageExpression": f"[object.status].map(status, {verdict})[0]"}
        ],
    }
    binding = {"policyName": "flux", "validationActions": ["Deny"]}
    common = {"apiVersion": "admissionregistration.k8s.io/v1", "metadata": {"name": "flux"}}
    objects = [
        {**common, "kind": "ValidatingAdmissionPolicy", "spec": policy},
        {**common, "kind": "ValidatingAdmissionPolicyBinding", "spec": binding},
    ]
    api.kubectl("apply", "--server-side", "-f", "-", input=yaml.safe_dump_all(objects))

    def denial() -> str:
        try:
            api.kubectl("label", "silo", silo, "probe=1", "--dry-run=server")
        except ClusterError as error:
            return str(error)
        return ""

    (status,) = re.findall(r"<(\w+)>", until(denial, "the policy is enforced"))
    return str(status)


def test_the_health_of_a_silo_follows_its_life(api: Api, tmp_path: Path) -> None:
    silo = yaml.safe_load((LAYOUT / "hub/silos/hospital-a.yaml").read_text())
    name = silo["metadata"]["name"]

    def health_when(reason: str) -> tuple[str, str]:
        """Returns the health in Argo CD and in Flux."""

        def stored() -> dict[str, Any] | None:
            found = api.client.find(f"{UMBEL}/silos/{name}")
            return found if find(found.get("status", {}).get("conditions"), "Ready").get("reason") == reason else None

        status, message = health(until(stored, reason))
        assert message.startswith(reason)
        return status, health_in_flux(api, name)

    def invite(seconds: float) -> None:
        api.kubectl(
            "annotate", "silo", name, "--overwrite", f"{names.INVITED_UNTIL}={timestamp(time.time() + seconds)}"
        )

    def report(seconds_ago: float) -> None:
        sent = time.time() - seconds_ago
        beat(api.client, heartbeat.lease(names.silo_namespace(name), "agent", "0.11.0", "process", ["digits"], sent))

    assert health(silo)[0] == "Progressing"
    with contextlib.suppress(ClusterError):  # Helm may look before or after the operator does
        helm_wait(api, tmp_path, silo, 1)
    assert health_when("NeverSeen") == ("Progressing", "Current")
    umbel("silo", "add", name, "--kubeconfig", api.kubeconfig)
    invite(-60)
    assert health_when("InvitationExpired") == ("Degraded", "Failed")
    invite(3600)
    assert health_when("Invited") == ("Progressing", "Current")
    with pytest.raises(ClusterError, match="InProgress"):
        helm_wait(api, tmp_path, silo, 3)
    report(seconds_ago=3600)
    assert health_when("AgentSilent") == ("Degraded", "Failed")
    report(seconds_ago=0)
    assert health_when("AgentAlive") == ("Healthy", "Current")
    report(seconds_ago=0)
    helm_wait(api, tmp_path, silo, 60)
    api.kubectl("patch", "silo", name, "--type=merge", "-p", '{"spec": {"suspend": true}}')
    assert health_when("Suspended") == ("Suspended", "Current")


def test_the_guides_command_adds_the_health_checks_to_other_settings(api: Api, tmp_path: Path) -> None:
    api.kubectl("create", "namespace", "argocd")
    api.kubectl("create", "configmap", "argocd-cm", "-n", "argocd", "--from-literal=url=https://argocd.example.org")
    (block,) = [block for block in blocks("console") if "argocd-cm" in block.text]
    path = f"{built('kubernetes')}{os.pathsep}{os.defpath}"
    environment = {"PATH": path, "HOME": str(tmp_path), "KUBECONFIG": str(api.kubeconfig)}
    subprocess.run(["bash", "-o", "pipefail", "-c", block.text[2:]], cwd=LAYOUT, env=environment, check=True)
    assert api.client.find("/api/v1/namespaces/argocd/configmaps/argocd-cm")["data"] == {
        "url": "https://argocd.example.org",
        "resource.customizations.health.umbel.dev_FederatedJob": (LAYOUT / "argocd/federatedjob.lua").read_text(),
        "resource.customizations.health.umbel.dev_Silo": (LAYOUT / "argocd/silo.lua").read_text(),
    }


def test_an_analysis_is_in_sync_under_server_side_diff(api: Api) -> None:
    """Server-side diff compares the stored job with a dry run. Without it, Argo CD takes the steps as written."""
    job = yaml.safe_load((LAYOUT.parent / "analysis/job.yaml").read_text())
    job["spec"]["managedBy"] = "example.org/other"
    apply = ("apply", "--server-side", "-o=json", "-f", "-")
    stored = json.loads(api.kubectl(*apply, input=json.dumps(job)))
    assert stored["spec"]["analysis"]["steps"] != job["spec"]["analysis"]["steps"]
    assert json.loads(api.kubectl(*apply, "--dry-run=server", input=json.dumps(job)))["spec"] == stored["spec"]
