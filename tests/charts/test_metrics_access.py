"""Which namespaces the charts admit to /metrics."""

from pathlib import Path
from typing import Any

import pytest
from umbel_cluster import charts
from umbel_cluster.tools import ClusterError

from umbel_operator.cli import hub_servers_option

from .sample_values import SCRAPERS, SITE

pytestmark = pytest.mark.system  # helm

HUB = ("--set=entrance.url=https://hub.example.org", "--set=crds.enabled=false")
MONITORING = [{"namespaceSelector": {"matchLabels": {"name": "monitoring"}}}]


def admitted(objects: list[dict[str, Any]]) -> dict[str, Any]:
    """Returns the peers of each NetworkPolicy that opens the port of the metrics."""
    return {
        obj["metadata"]["name"]: rule["from"]
        for obj in objects
        if obj["kind"] == "NetworkPolicy"
        for rule in obj["spec"].get("ingress", ())
        if rule["ports"][0]["port"] == "metrics"
    }


def test_by_default_no_other_namespace_is_admitted() -> None:
    own = [{"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "hub"}}}]
    at_hub = admitted(charts.rendered(charts.HUB, *HUB, namespace="hub"))
    assert at_hub == {"umbel-operator": own, "umbel-entrance": own}
    assert admitted(charts.rendered(charts.SILO, *SITE)) == {}


def test_the_named_namespaces_are_admitted_also_to_the_servers() -> None:
    assert admitted(charts.rendered(charts.SILO, *SITE, SCRAPERS)) == {"umbel-agent": MONITORING}
    hub = charts.rendered(charts.HUB, *HUB, SCRAPERS)
    assert admitted(hub) == {"umbel-operator": MONITORING, "umbel-entrance": MONITORING}
    (operator,) = (obj for obj in hub if (obj["kind"], obj["metadata"]["name"]) == ("Deployment", "umbel-operator"))
    arguments = operator["spec"]["template"]["spec"]["containers"][0]["args"]
    (servers,) = (word.partition("=")[2] for word in arguments if word.startswith("--servers="))
    assert hub_servers_option.read(servers).metrics_namespaces == {"name": "monitoring"}


@pytest.mark.parametrize(
    ("chart", "values"),
    [
        (charts.HUB, [*HUB, "--set=serviceMonitor.enabled=true"]),
        (charts.HUB, [*HUB, "--set=serviceMonitor.enabled=true,networkPolicy.enabled=false"]),
        (charts.SILO, [*SITE, "--set=podMonitor.enabled=true"]),
    ],
)
def test_a_monitor_needs_the_namespace_of_prometheus(chart: Path, values: list[str]) -> None:
    with pytest.raises(ClusterError, match=r"requires networkPolicy\.metricsNamespaces"):
        charts.rendered(chart, *values)


def test_a_silo_without_a_policy_needs_no_namespace() -> None:
    objects = charts.rendered(charts.SILO, *SITE, "--set=podMonitor.enabled=true,networkPolicy.enabled=false")
    assert "PodMonitor" in {obj["kind"] for obj in objects}
