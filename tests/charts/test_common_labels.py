"""The value `commonLabels` in the rendered charts."""

import json
from pathlib import Path

import pytest
from umbel_cluster import charts
from umbel_cluster.tools import ClusterError

from .rendered_pods import pod_of
from .sample_values import EVERYTHING

pytestmark = [pytest.mark.system, pytest.mark.parametrize("chart", EVERYTHING, ids=lambda chart: chart.name)]

LABELS = {"team": "ml", "example.org/cost-center": "0042", "true": ""}
OPTIONAL = {
    charts.HUB: ["--set=entrance.url=https://hub.example.org,submitters=Checked,rbac.heartbeatReaders={staff}"],
    charts.SILO: ["--set=outlet.enabled=true,hub.existingSecret=,join.existingSecret=bundle"],
}


def render(chart: Path, labels: dict[str, object], *more: str) -> list[charts.Object]:
    values = (*EVERYTHING[chart], *OPTIONAL[chart], f"--set-json=commonLabels={json.dumps(labels)}", *more)
    return charts.rendered(chart, *values)


def test_every_object_and_pod_is_labeled_and_selectors_stay(chart: Path) -> None:
    for plain, labeled in zip(render(chart, {}), render(chart, dict(LABELS)), strict=True):
        spec = labeled.get("spec", {})
        for obj in filter(None, (labeled, spec.get("jobTemplate"), pod_of(labeled))):
            assert LABELS.items() <= obj["metadata"]["labels"].items(), labeled["kind"]
        for selector in ("selector", "podSelector", "ingress", "egress"):
            assert spec.get(selector) == plain.get("spec", {}).get(selector)


def test_pod_labels_take_precedence_except_for_the_charts_own(chart: Path) -> None:
    pod_labels = {"team": "platform", "app.kubernetes.io/name": "other"}
    objects = render(chart, {"team": "ml"}, f"--set-json=podLabels={json.dumps(pod_labels)}")
    for deployment in (obj for obj in objects if obj["kind"] == "Deployment"):
        labels = deployment["spec"]["template"]["metadata"]["labels"]
        assert (deployment["metadata"]["labels"]["team"], labels["team"]) == ("ml", "platform")
        assert labels["app.kubernetes.io/name"].startswith("umbel-")


@pytest.mark.parametrize(
    "name",
    [
        "umbel.dev/job",
        "app.kubernetes.io/name",
        "helm.sh/chart",
        "rbac.authorization.k8s.io/aggregate-to-view",
        "kueue.x-k8s.io/queue-name",
        "pod-template-hash",
    ],
)
def test_a_reserved_label_is_rejected(chart: Path, name: str) -> None:
    with pytest.raises(ClusterError, match=f"commonLabels: the label {name} is reserved"):
        render(chart, {name: "x"})


@pytest.mark.parametrize(
    "labels",
    [{"a b": "x"}, {"x" * 64: "x"}, {"a..b/c": "x"}, {"a" * 254 + "/b": "x"}, {"a": "b c"}, {"a": "x" * 64}, {"a": 1}],
)
def test_an_invalid_label_is_rejected(chart: Path, labels: dict[str, object]) -> None:
    with pytest.raises(ClusterError, match=r"commonLabels|invalid propertyName"):
        render(chart, labels)
