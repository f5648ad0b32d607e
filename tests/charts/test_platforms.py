"""What clusters that people have ask of the charts: kustomize, OpenShift, load balancers, sidecars."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml
from umbel_cluster import charts
from umbel_cluster.tools import ClusterError

from umbel_operator.agent.settings.site import parse
from umbel_operator.api import pod_defaults
from umbel_operator.cli import hub_servers_option
from umbel_operator.hub.settings import ServerSettings

from .rendered_pods import POD_COUNTS, pod_of, pods
from .sample_values import EVERYTHING, SITE

pytestmark = pytest.mark.system  # helm

Object = dict[str, Any]
OWN = ("instance", "name", "part-of", "managed-by", "version")
CHOSEN = {"runAsUser", "runAsGroup", "fsGroup"}


def values(folder: Path, said: Any) -> str:
    (folder / "values.yaml").write_text(json.dumps(said))
    return f"--values={folder / 'values.yaml'}"


def one(chart: Path, kind: str, *args: str, name: str = "") -> Object:
    (found,) = (o for o in charts.rendered(chart, *args) if o["kind"] == kind and name in o["metadata"]["name"])
    return found


def templates(made: list[Object]) -> Iterator[Object]:
    """The metadata of every pod."""
    for obj in made:
        if pod := pod_of(obj):
            yield pod["metadata"]


@pytest.mark.parametrize("chart", EVERYTHING, ids=lambda chart: chart.name)
def test_a_strict_parser_takes_the_chart_and_its_own_labels_win(chart: Path, tmp_path: Path) -> None:
    """`charts.rendered` refuses a key that stands twice, as kustomize does. Each value repeats what the chart says."""
    repeated = {f"app.kubernetes.io/{name}": "another" for name in OWN} | {"team": "ml"}
    notes = {"umbel.dev/site": "another", "helm.sh/hook": "another", "example.org/note": "another"}
    monitors = {name: {"labels": repeated} for name in ("podMonitor", "dashboards")}
    if chart == charts.HUB:
        monitors = {name: {"labels": repeated} for name in ("serviceMonitor", "prometheusRule", "dashboards")}
    said = values(tmp_path, {"podLabels": repeated, "podAnnotations": notes, **monitors})
    usual, made = charts.rendered(chart, *EVERYTHING[chart]), charts.rendered(chart, *EVERYTHING[chart], said)
    labelled = [(a["metadata"]["labels"], b["metadata"]["labels"]) for a, b in zip(usual, made, strict=True)]
    for before, after in labelled:
        assert after in (before, {**before, "team": "ml"}, {**repeated, **before})
    found = list(templates(made))
    assert len(found) == POD_COUNTS[chart]
    for metadata, before in zip(found, templates(usual), strict=True):
        assert metadata["labels"] == {**repeated, **before["labels"]}
        assert metadata["annotations"] == {**notes, **(before.get("annotations") or {})}


@pytest.mark.parametrize("chart", EVERYTHING, ids=lambda chart: chart.name)
def test_pods_may_be_moved_and_opt_out_of_meshes_unless_values_say_otherwise(chart: Path, tmp_path: Path) -> None:
    movable = "cluster-autoscaler.kubernetes.io/safe-to-evict"
    of_meshes = {name: value for name, value in pod_defaults.ANNOTATIONS.items() if "inject" in name}
    for metadata in templates(charts.rendered(chart, *EVERYTHING[chart])):
        assert pod_defaults.LABELS.items() <= metadata["labels"].items()
        assert {**of_meshes, movable: "true"}.items() <= metadata["annotations"].items()
        assert "karpenter.sh/do-not-disrupt" not in metadata["annotations"]

    own = {movable: "false", "sidecar.istio.io/inject": "true"}
    for metadata in templates(charts.rendered(chart, *EVERYTHING[chart], values(tmp_path, {"podAnnotations": own}))):
        assert own.items() <= metadata["annotations"].items()
        assert "sidecar.istio.io/inject" not in metadata["labels"], "Istio would prefer the label"


def test_where_the_cluster_chooses_users_nothing_names_one() -> None:
    for chart in EVERYTHING:
        for pod in pods(chart, "--set=fixedUser=false"):
            assert not CHOSEN & pod["securityContext"].keys()
            assert pod["securityContext"]["runAsNonRoot"] is True
        assert all(pod["securityContext"].keys() >= CHOSEN for pod in pods(chart))
    site = one(charts.SILO, "ConfigMap", *SITE, "--set=fixedUser=false,site.pods.runtimeClassName=nvidia")
    found = parse(yaml.safe_load(site["data"]["site.yaml"])).pods
    assert (found.fixed_user, found.runtime_class_name) == (False, "nvidia")
    assert told("--set=fixedUser=false") == ServerSettings(fixed_user=False)


@pytest.mark.parametrize("chart", EVERYTHING, ids=lambda chart: chart.name)
def test_an_upgrade_that_reuses_the_values_of_an_older_chart_changes_no_user(chart: Path) -> None:
    """Helm's `--reuse-values` leaves out what is new in a chart."""
    assert all(pod["securityContext"].keys() >= CHOSEN for pod in pods(chart, "--set=fixedUser=null"))


def told(*args: str) -> ServerSettings:
    """What the operator understands of the chart's words about servers."""
    operator = one(charts.HUB, "Deployment", *args)
    (container,) = operator["spec"]["template"]["spec"]["containers"]
    said = [arg.partition("=")[2] for arg in container["args"] if arg.startswith("--servers=")]
    assert len(said) == bool(args), "an operator of default values is started as before"
    return hub_servers_option.read(*said) if said else ServerSettings()


def test_the_operator_is_told_of_the_servers_pods_and_balancers(tmp_path: Path) -> None:
    assert told() == ServerSettings()
    notes = {"service.beta.kubernetes.io/aws-load-balancer-scheme": 'internet-facing "<&>"'}
    balancer = {"annotations": notes, "class": "service.k8s.aws/nlb", "externalTrafficPolicy": "Local"}
    said = {"podLabels": {"a": "b"}, "podAnnotations": {"c": "d"}, "loadBalancer": balancer}
    found = told(values(tmp_path, {"servers": said}))
    assert found == ServerSettings(True, {"a": "b"}, {"c": "d"}, notes, "service.k8s.aws/nlb", "Local")


def test_the_join_service_sees_silos_addresses_where_it_is_told_to() -> None:
    given = "--set=join.service.type=LoadBalancer,join.service.externalTrafficPolicy=Local"
    spec = one(charts.HUB, "Service", given, "--set=join.service.loadBalancerClass=a/b", name="join")["spec"]
    assert (spec["externalTrafficPolicy"], spec["loadBalancerClass"]) == ("Local", "a/b")
    usual = one(charts.HUB, "Service", "--set=join.service.externalTrafficPolicy=Local", name="join")["spec"]
    assert "externalTrafficPolicy" not in usual, "the API server refuses it for a ClusterIP"


@pytest.mark.parametrize(("given", "path"), [("system", "system"), ("PEM\nof it\n", "/etc/umbel/api/ca.crt")])
def test_the_authority_of_the_apis_outer_address(tmp_path: Path, given: str, path: str) -> None:
    said = values(tmp_path, {"join": {"apiUrl": "https://api.example.org", "apiAuthorities": given}})
    (container,) = one(charts.HUB, "Deployment", said)["spec"]["template"]["spec"]["containers"]
    assert f"--api-ca={path}" in container["args"]
    kept = [o for o in charts.rendered(charts.HUB, said) if o["metadata"]["name"] == "umbel-hub-api-authorities"]
    assert [obj["data"]["ca.crt"] for obj in kept] == ([] if given == "system" else [given])


def test_an_agent_starts_without_the_secret_of_a_used_bundle() -> None:
    for pod in pods(charts.SILO, "--set=join.existingSecret=used,hub.existingSecret="):
        (secret,) = (volume["secret"] for volume in pod["volumes"] if "secret" in volume)
        assert (secret["secretName"], secret["optional"]) == ("used", True)


@pytest.mark.parametrize("chart", EVERYTHING, ids=lambda chart: chart.name)
def test_names_are_resolved_on_openshift_too(chart: Path) -> None:
    """Its name service listens on 5353, and a policy sees the pod's port."""
    policies = [obj for obj in charts.rendered(chart, *EVERYTHING[chart]) if obj["kind"] == "NetworkPolicy"]
    for policy in policies:
        open_ = {(port["port"], port["protocol"]) for rule in policy["spec"]["egress"] for port in rule["ports"]}
        assert open_ >= {(port, protocol) for port in (53, 5353) for protocol in ("UDP", "TCP")}


@pytest.mark.parametrize(("url", "port"), [("http://proxy.example.org:3128", 3128), ("http://me:1@proxy", 80)])
def test_an_agent_is_let_through_to_its_proxy(url: str, port: int) -> None:
    policy = one(charts.SILO, "NetworkPolicy", *SITE, f"--set=env.HTTPS_PROXY={url}")
    assert [{"port": port, "protocol": "TCP"}] in [rule["ports"] for rule in policy["spec"]["egress"]]


@pytest.mark.parametrize("chart", [charts.HUB, charts.SILO], ids=["hub", "silo"])
def test_kubernetes_1_29_is_refused(chart: Path) -> None:
    """Its API server would refuse the hub's definitions, and the field recursiveReadOnly of a client's Deployment."""
    charts.helm("template", "umbel", chart, "--kube-version=1.30.0", *EVERYTHING[chart])
    with pytest.raises(ClusterError, match=r"requires kubeVersion: >=1\.30"):
        charts.helm("template", "umbel", chart, "--kube-version=1.29.0", *EVERYTHING[chart])
