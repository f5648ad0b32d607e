"""What the charts make: Pod Security, images, CustomResourceDefinitions, policies that fit the pods."""

import json
from pathlib import Path
from urllib.parse import urlsplit

import pytest
import yaml
from umbel_cluster import charts, images

from .conftest import ROOT
from .rendered_pods import POD_COUNTS, Object, pod_of, pods
from .sample_values import EVERYTHING, SITE

pytestmark = pytest.mark.system  # helm


@pytest.mark.parametrize("chart", EVERYTHING, ids=lambda chart: chart.name)
def test_pod_security_is_restricted(chart: Path) -> None:
    found = list(pods(chart))
    assert len(found) == POD_COUNTS[chart]
    for pod in found:
        assert pod["securityContext"]["runAsNonRoot"] is True
        assert pod["securityContext"]["seccompProfile"] == {"type": "RuntimeDefault"}
        for container in pod["containers"]:
            own = container["securityContext"]
            assert own["allowPrivilegeEscalation"] is False
            assert own["capabilities"] == {"drop": ["ALL"]}
            assert own["readOnlyRootFilesystem"] is True
            for amounts in (container["resources"]["requests"], container["resources"]["limits"]):
                assert amounts.keys() >= {"cpu", "memory"}, "a quota may demand each of them"


@pytest.mark.parametrize("chart", EVERYTHING, ids=lambda chart: chart.name)
def test_images(chart: Path) -> None:
    digest = "sha256:" + "a" * 64
    usual = {container["image"] for pod in pods(chart) for container in pod["containers"]}
    assert usual == {images.CONTROL}, "what hack/images builds"
    for args, image in (
        (["--set=image.repository=x/y", "--set-string=image.tag=7"], "x/y:7"),
        (["--set-string=image.tag=7", f"--set=image.digest={digest}"], f"registry.local/umbel-control@{digest}"),
    ):
        for pod in pods(chart, *args, "--set=imagePullSecrets[0].name=key"):
            assert {container["image"] for container in pod["containers"]} == {image}
            assert pod["imagePullSecrets"] == [{"name": "key"}]


@pytest.mark.parametrize("keep", [True, False])
def test_crds_are_those_of_the_folder(keep: bool) -> None:
    made = {
        obj["metadata"]["name"]: obj
        for obj in charts.rendered(charts.HUB, f"--set=crds.keep={str(keep).lower()}")
        if obj["kind"] == "CustomResourceDefinition"
    }
    sources = [yaml.safe_load(path.read_text()) for path in (ROOT / "crds").glob("*.yaml")]
    assert made.keys() == {source["metadata"]["name"] for source in sources}
    for source in sources:
        own = made[source["metadata"]["name"]]
        assert own["metadata"].pop("labels")["app.kubernetes.io/managed-by"] == "Helm"
        assert own["metadata"].pop("annotations", {}) == ({"helm.sh/resource-policy": "keep"} if keep else {})
        ours, theirs = (json.loads(json.dumps(one), parse_int=float) for one in (own, source))  # bounds are floats
        assert ours == theirs


def test_without_crds() -> None:
    made = charts.rendered(charts.HUB, "--set=crds.enabled=false")
    assert not [obj for obj in made if obj["kind"] == "CustomResourceDefinition"]


@pytest.mark.parametrize("chart", EVERYTHING, ids=lambda chart: chart.name)
def test_every_pod_has_a_policy(chart: Path) -> None:
    made = charts.rendered(chart, *EVERYTHING[chart])
    selectors = [obj["spec"]["podSelector"]["matchLabels"] for obj in made if obj["kind"] == "NetworkPolicy"]
    for obj in made:
        if pod := pod_of(obj):
            labels = pod["metadata"]["labels"]
            fitting = [selector for selector in selectors if selector.items() <= labels.items()]
            assert len(fitting) == 1, f"{obj['kind']} {obj['metadata']['name']}: {len(fitting)} policies"


def test_an_agent_is_let_through_to_what_its_bundle_names() -> None:
    """As the hub is shipped: its join service, in this very cluster."""
    (operator,) = (obj for obj in charts.rendered(charts.HUB) if obj["kind"] == "Deployment")
    (container,) = operator["spec"]["template"]["spec"]["containers"]
    (url,) = (arg.partition("=")[2] for arg in container["args"] if arg.startswith("--join-url="))
    (policy,) = (obj for obj in charts.rendered(charts.SILO, *SITE) if obj["kind"] == "NetworkPolicy")
    open_ = {port["port"] for rule in policy["spec"]["egress"] if "to" not in rule for port in rule["ports"]}
    assert urlsplit(url).port in open_
    inside = {port["containerPort"] for port in container["ports"] if port["name"] == "join"}
    assert inside <= open_, "a policy sees the pod's port, not the Service's"


def test_the_operator_is_let_through_to_servers() -> None:
    """The servers' own policies know its pod by these labels."""
    from umbel_operator.hub.settings import HubSettings

    (deployment,) = (obj for obj in charts.rendered(charts.HUB) if obj["kind"] == "Deployment")
    labels = deployment["spec"]["template"]["metadata"]["labels"]
    assert HubSettings().operator_labels.items() <= labels.items()
    assert deployment["spec"]["strategy"] == {"type": "Recreate"}


def test_a_changed_site_file_restarts_the_agent_and_an_unrelated_value_does_not() -> None:
    def template(*args: str) -> Object:
        (found,) = (obj for obj in charts.rendered(charts.SILO, *SITE, *args) if obj["kind"] == "Deployment")
        return found["spec"]["template"]

    assert template() == template("--set=podMonitor.interval=1m")
    assert template() != template("--set=site.policy.images={a/*}")


DATABASE = {"url": "postgresql://db/omop", "query": "SELECT 1", "egress": [{"cidr": "10.20.0.7/32", "ports": [5432]}]}


@pytest.mark.parametrize(
    ("dataset", "may_create"),
    [({"volumeClaim": "rows"}, False), ({"database": DATABASE}, True)],
)
def test_only_an_agent_with_a_database_may_create_pods(dataset: Object, may_create: bool) -> None:
    datasets = json.dumps({"first": {}, "second": dataset, "third": {}})
    values = ("--set=site.silo=a", "--set=hub.existingSecret=any", f"--set-json=site.datasets={datasets}")
    role, _ = charts.rendered(charts.SILO, *values, "--show-only=templates/rbac.yaml")
    (rule,) = (rule for rule in role["rules"] if rule["resources"] == ["pods"])
    assert ("create" in rule["verbs"]) == may_create
