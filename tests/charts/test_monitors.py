"""What the charts make for Prometheus Operator, held against its own CustomResourceDefinitions on a real API server."""

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml
from umbel_cluster import api as _api
from umbel_cluster import charts
from umbel_cluster.tools import ClusterError, built

from umbel.job import parse, resolve
from umbel_operator.hub.manifests import server
from umbel_operator.hub.manifests.common import JobIdentity

from .conftest import ROOT
from .sample_values import EVERYTHING, SITE

pytestmark = pytest.mark.api

GROUP = "monitoring.coreos.com/v1"
KINDS = ("servicemonitors", "podmonitors", "prometheusrules")
SYSTEM = "umbel-system"
MORE = {
    charts.HUB: ("serviceMonitor.labels.release=main", "serviceMonitor.interval=1m", "prometheusRule.labels.role=x"),
    charts.SILO: ("podMonitor.labels.release=main", "podMonitor.interval=150s"),
}

Object = dict[str, Any]


@pytest.fixture(scope="module")
def api(tmp_path_factory: pytest.TempPathFactory) -> Iterator[_api.Api]:
    with _api.serving(tmp_path_factory.mktemp("api")) as serving:
        for kind in KINDS:
            file = str(built("prometheus-operator") / f"monitoring.coreos.com_{kind}.yaml")
            serving.kubectl("apply", "--server-side", "-f", file)
            serving.await_definitions("-f", file)
        serving.kubectl("create", "namespace", SYSTEM)
        yield serving


def made(chart: Path, *args: str) -> list[Object]:
    return [obj for obj in charts.rendered(chart, *EVERYTHING[chart], *args) if obj["apiVersion"] == GROUP]


def apply(api: _api.Api, obj: Object) -> Object:
    how = ("--server-side", "--force-conflicts", "--validate=strict", "-o", "json")
    return dict(json.loads(api.kubectl("apply", *how, "-f", "-", input=json.dumps(obj))))


@pytest.mark.parametrize("chart", MORE, ids=lambda chart: chart.name)
def test_the_api_server_accepts_monitors_and_rules_unchanged(api: _api.Api, chart: Path) -> None:
    kinds = set()
    for args in ((), tuple(f"--set={value}" for value in MORE[chart])):
        for obj in made(chart, *args):
            kept = apply(api, obj)
            assert kept["spec"] == obj["spec"], "no field is dropped, and none is filled in"
            kinds.add(obj["kind"])
    assert kinds == ({"ServiceMonitor", "PrometheusRule"} if chart == charts.HUB else {"PodMonitor", "PrometheusRule"})


def test_helm_installs_all_that_is_optional(api: _api.Api) -> None:
    """The ConfigMaps hold the pages that are committed, under the label that Grafana's sidecar looks for."""
    where = ("-n", "installed", "--create-namespace")
    for release, chart in (("umbel", charts.HUB), ("umbel-silo", charts.SILO)):
        charts.helm("install", release, chart, *where, *EVERYTHING[chart], kubeconfig=api.kubeconfig)
    kinds = "poddisruptionbudget,servicemonitor,podmonitor,prometheusrule"
    found = api.kubectl("get", kinds, *where[:2], "-o", "name").split()
    assert sorted(found) == [
        "poddisruptionbudget.policy/umbel-operator",
        "podmonitor.monitoring.coreos.com/umbel-silo-agent",
        "prometheusrule.monitoring.coreos.com/umbel",
        "prometheusrule.monitoring.coreos.com/umbel-silo-agent",
        "servicemonitor.monitoring.coreos.com/umbel-operator",
        "servicemonitor.monitoring.coreos.com/umbel-servers",
    ]
    listed = json.loads(api.kubectl("get", "configmap", *where[:2], "-l", "grafana_dashboard=1", "-o", "json"))
    pages = {name: text for item in listed["items"] for name, text in item["data"].items()}
    committed = {path.name: path.read_text("utf-8") for path in ROOT.glob("helm/*/dashboards/*.json")}
    assert pages.keys() == committed.keys()
    assert {name: json.loads(text) for name, text in pages.items()} == {
        name: json.loads(text) for name, text in committed.items()
    }


def misspelt(obj: Object) -> None:
    obj["spec"]["selektor"] = {}


def not_a_time(obj: Object) -> None:
    for key in ("endpoints", "podMetricsEndpoints"):
        for endpoint in obj["spec"].get(key, ()):
            endpoint["interval"] = "often"
    for group in obj["spec"].get("groups", ()):
        group["rules"][0]["for"] = "long"


def without_what_it_is_about(obj: Object) -> None:
    for key in ("selector", "groups"):
        obj["spec"].pop(key, None)
    for group in obj["spec"].setdefault("groups", [{}]) if obj["kind"] == "PrometheusRule" else ():
        group["rules"] = [{"alert": "x"}]


@pytest.mark.parametrize("spoil", [misspelt, not_a_time, without_what_it_is_about])
@pytest.mark.parametrize("chart", MORE, ids=lambda chart: chart.name)
def test_the_api_server_refuses_invalid_monitors_and_rules(api: _api.Api, chart: Path, spoil: Any) -> None:
    for obj in made(chart):
        spoil(obj)
        with pytest.raises(ClusterError):
            apply(api, obj)


def test_each_service_monitor_finds_the_services_that_it_is_for() -> None:
    """The operator's, which the chart makes, and the servers', which the operator makes."""
    monitors = {obj["metadata"]["name"]: obj["spec"] for obj in made(charts.HUB) if obj["kind"] == "ServiceMonitor"}
    services = [obj for obj in charts.rendered(charts.HUB, *EVERYTHING[charts.HUB]) if obj["kind"] == "Service"]
    job = JobIdentity("digits", "default", "0f3c2a9e-1111-2222-3333-444455556666")
    manifest = resolve(parse(yaml.safe_load((ROOT / "examples/digits/job.yaml").read_text())))
    services += [server.admin_service(job), server.service(job, manifest)]
    found = {name: [s["metadata"]["name"] for s in services if _monitored(spec, s)] for name, spec in monitors.items()}
    assert found == {"umbel-operator": ["umbel-operator"], "umbel-servers": ["digits-admin"]}


def test_the_pod_monitor_finds_the_agent() -> None:
    (monitor,) = (obj for obj in made(charts.SILO) if obj["kind"] == "PodMonitor")
    (pod,) = (
        obj["spec"]["template"]
        for obj in charts.rendered(charts.SILO, *EVERYTHING[charts.SILO])
        if obj["kind"] == "Deployment"
    )
    assert monitor["spec"]["selector"]["matchLabels"].items() <= pod["metadata"]["labels"].items()
    ports = {port["name"] for container in pod["spec"]["containers"] for port in container["ports"]}
    assert {endpoint["port"] for endpoint in monitor["spec"]["podMetricsEndpoints"]} <= ports


def test_the_manuals_values_are_what_kube_prometheus_stack_selects(tmp_path: Path) -> None:
    """The stack is not installed here. By default it takes monitors and rules of all namespaces that have the label
    `release` with its release's name, and ConfigMaps of all namespaces that have `grafana_dashboard: "1"`."""
    section = (ROOT / "docs/install.md").read_text("utf-8").partition("\n## Monitoring\n")[2].partition("\n## ")[0]
    blocks = re.findall(r"```yaml\n(.*?)```", section, re.DOTALL)
    selectors = {("release", "kube-prometheus-stack"), ("grafana_dashboard", "1")}
    found = []
    for chart, block, more in zip((charts.HUB, charts.SILO), blocks, ((), SITE), strict=True):
        (tmp_path / "values.yaml").write_text(block)
        objects = charts.rendered(chart, f"--values={tmp_path / 'values.yaml'}", *more)
        found.append(sorted(obj["kind"] for obj in objects if selectors & obj["metadata"].get("labels", {}).items()))
    at_hub = ["ConfigMap", "ConfigMap", "PrometheusRule", "ServiceMonitor", "ServiceMonitor"]
    assert found == [at_hub, ["ConfigMap", "PodMonitor", "PrometheusRule"]]


def _monitored(monitor: Object, service: Object) -> bool:
    ports = {port["name"] for port in service["spec"]["ports"]}
    labels = service["metadata"].get("labels", {})
    asked = {endpoint["port"] for endpoint in monitor["endpoints"]}
    return bool(monitor["selector"]["matchLabels"].items() <= labels.items()) and asked <= ports
