"""Two teams on one hub, with a real API server and its controllers. No node runs the pods, and no cloud is asked."""

import json
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from umbel_cluster import api as _api
from umbel_cluster import charts

from umbel_operator import kube

from .operator_process import Operator, install, made, manifest, until

pytestmark = pytest.mark.api

Object = dict[str, Any]
CREDENTIALS = {"to": [{"ipBlock": {"cidr": "192.0.2.7/32"}}], "ports": [{"port": 80, "protocol": "TCP"}]}
VALUES = {
    "commonLabels": {"team": "platform"},
    "jobLabels": ["team"],
    "servers": {"namespaces": {"imaging": {"serviceAccountName": "uploader", "egress": [CREDENTIALS]}}},
}


@pytest.fixture(scope="module")
def api(tmp_path_factory: pytest.TempPathFactory) -> Iterator[_api.Api]:
    with _api.serving(tmp_path_factory.mktemp("api")) as serving:
        yield serving


@pytest.fixture(scope="module")
def operator(api: _api.Api, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Operator]:
    """The operator, with the options and variables that the chart renders for VALUES."""
    install(api, ["a", "b", "c"])
    rendered = charts.rendered(charts.HUB, *(f"--set-json={name}={json.dumps(each)}" for name, each in VALUES.items()))
    (deployment,) = (obj for obj in rendered if obj["kind"] == "Deployment")
    (container,) = deployment["spec"]["template"]["spec"]["containers"]
    options = [word for word in container["args"] if word.startswith(("--servers=", "--job-label="))]
    folder: Path = tmp_path_factory.mktemp("operator")
    running = Operator(api.kubeconfig_for("umbel-system", "umbel-operator"), folder, *options)
    running.environment = {**os.environ, **{entry["name"]: entry["value"] for entry in container["env"]}}
    try:
        running.start()
        yield running
    finally:
        running.kill()


def apply_job(api: _api.Api, namespace: str, labels: dict[str, str]) -> None:
    """Applies a job that is named like its new namespace."""
    api.kubectl("create", "namespace", namespace)
    job = manifest(namespace, ["a", "b", "c"], namespace)
    job["metadata"]["labels"] = labels
    api.kubectl("apply", "-f", "-", input=json.dumps(job))


def await_server(api: _api.Api, operator: Operator, namespace: str) -> Object:
    (pod,) = until(lambda: api.client.listed(kube.POD.path(namespace)), "the server's pod", told=operator.log)
    return dict(pod)


def teams_in(api: _api.Api, namespace: str) -> set[str]:
    objects = [obj for obj in made(api, namespace).values() if obj["metadata"]["namespace"] == namespace]
    return {obj["metadata"]["labels"]["team"] for obj in objects}


def egress_in(api: _api.Api, namespace: str) -> list[Object]:
    (policy,) = api.client.listed(kube.NETWORK_POLICY.path(namespace))
    return list(policy["spec"].get("egress", ()))


def test_only_the_named_namespace_gets_the_account_and_the_rule(api: _api.Api, operator: Operator) -> None:
    apply_job(api, "imaging", {})
    apply_job(api, "others", {})

    def read_conditions() -> str:
        return api.kubectl("get", "fj", "imaging", "-n", "imaging", "-o=jsonpath={.status.conditions}")

    until(lambda: "uploader" in read_conditions(), "the status names the missing account", told=read_conditions)
    api.kubectl("create", "serviceaccount", "uploader", "-n", "imaging")
    granted, other = (await_server(api, operator, namespace)["spec"] for namespace in ("imaging", "others"))
    assert (granted["serviceAccountName"], other["serviceAccountName"]) == ("uploader", "others-server")
    assert not [volume for volume in granted["volumes"] if "projected" in volume]  # which would hold the API token
    assert (egress_in(api, "imaging"), egress_in(api, "others")) == ([CREDENTIALS], [])
    assert teams_in(api, "others") == {"platform"}


def test_a_jobs_label_follows_an_edit_and_stays_on_its_retained_volume(api: _api.Api, operator: Operator) -> None:
    apply_job(api, "lab", {"team": "ml"})
    pod = await_server(api, operator, "lab")["metadata"]
    assert (pod["labels"]["team"], teams_in(api, "lab")) == ("ml", {"ml"})

    api.kubectl("label", "--overwrite", "fj", "lab", "-n", "lab", "team=ai")
    until(lambda: teams_in(api, "lab") == {"ai"}, "the new label", told=operator.log)
    assert await_server(api, operator, "lab")["metadata"]["uid"] == pod["uid"]

    api.kubectl("delete", "fj", "lab", "-n", "lab")
    (volume,) = api.client.listed(kube.PVC.path("lab"))
    assert volume["metadata"]["labels"]["team"] == "ai"
