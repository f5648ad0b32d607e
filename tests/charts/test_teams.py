"""The values for cloud accounts, teams' labels and variables from Secrets. `api/test_teams.py` runs an operator."""

import json
from pathlib import Path
from typing import Any

import pytest
from umbel_cluster import charts
from umbel_cluster.tools import ClusterError

from .sample_values import SITE

pytestmark = pytest.mark.system  # helm

FROM_SECRET = {"valueFrom": {"secretKeyRef": {"name": "proxy", "key": "url"}}}


def render(chart: Path, **values: Any) -> list[dict[str, Any]]:
    options = [f"--set-json={name}={json.dumps(value)}" for name, value in values.items()]
    return charts.rendered(chart, *(SITE if chart == charts.SILO else ()), *options)


@pytest.mark.parametrize("chart", [charts.HUB, charts.SILO], ids=lambda chart: chart.name)
def test_a_variable_is_a_text_or_comes_from_a_secret(chart: Path) -> None:
    (deployment,) = (obj for obj in render(chart, env={"A": FROM_SECRET, "B": "1"}) if obj["kind"] == "Deployment")
    variables = deployment["spec"]["template"]["spec"]["containers"][0]["env"]
    assert variables[-2:] == [{"name": "A", **FROM_SECRET}, {"name": "B", "value": "1"}]


def test_an_agent_is_let_through_to_a_proxy_from_a_secret() -> None:
    objects = render(charts.SILO, env={"HTTPS_PROXY": FROM_SECRET}, networkPolicy={"proxyPort": 3128})
    (policy,) = (obj for obj in objects if (obj["kind"], obj["metadata"]["name"]) == ("NetworkPolicy", "umbel-agent"))
    assert {"ports": [{"port": 3128, "protocol": "TCP"}]} in policy["spec"]["egress"]


def grant(**fields: Any) -> dict[str, Any]:
    return {"servers": {"namespaces": {"lab": fields}}}


@pytest.mark.parametrize(
    ("chart", "values", "named"),
    [
        (charts.SILO, {"env": {"HTTPS_PROXY": FROM_SECRET}}, "set networkPolicy.proxyPort"),
        (charts.SILO, {"env": {"A": {"valueFrom": {"secretKeyRef": {"name": "proxy"}}}}}, "missing property 'key'"),
        (charts.HUB, {"env": {"A": {"secretKeyRef": {}}}}, "/env/A"),
        (charts.HUB, {"env": {"A": 1}}, "/env/A"),
        (charts.HUB, {"jobLabels": ["umbel.dev/job"]}, "umbel.dev/job is reserved"),
        (charts.HUB, {"jobLabels": ["team=ml"]}, "/jobLabels/0"),
        (charts.HUB, grant(serviceAccountName="Uploader"), "/lab/serviceAccountName"),
        (charts.HUB, grant(egress=[{}]), "/lab/egress/0"),  # an empty rule would allow everything
        (charts.HUB, grant(egress=[{"to": []}]), "/lab/egress/0/to"),
        (charts.HUB, grant(egress=[{"cidr": "192.0.2.7/32"}]), "'cidr' not allowed"),
    ],
)
def test_an_invalid_value_is_rejected(chart: Path, values: dict[str, Any], named: str) -> None:
    with pytest.raises(ClusterError, match=named):
        render(chart, **values)
