"""What the charts render for the hub's entrance and the silo's outlet. Nothing is installed."""

from pathlib import Path
from typing import Any

import pytest
import yaml
from umbel_cluster import charts
from umbel_cluster.tools import ClusterError

from umbel_operator.agent.backends.kubernetes.manifests import Outlet
from umbel_operator.agent.settings.site import parse
from umbel_operator.cli.agent.agent_check import check_command
from umbel_operator.cli.agent.agent_outlet import outlet_command
from umbel_operator.cli.hub_entrance import entrance_command
from umbel_operator.cli.hub_operator import run_command
from umbel_operator.hub.entrance import certificate

pytestmark = pytest.mark.system  # helm

Objects = dict[tuple[str, str], Any]
HUB = "crds.enabled=false,entrance.url=https://hub.example.org"
CERT_MANAGER = r"entrance.annotations.cert-manager\.io/cluster-issuer=letsencrypt"
SILO = "site.silo=a,join.existingSecret=bundle,outlet.enabled=true"


def made(chart: Path, values: str, *more: str) -> Objects:
    return {(obj["kind"], obj["metadata"]["name"]): obj for obj in charts.rendered(chart, f"--set={values}", *more)}


def pod(objects: Objects, name: str) -> Any:
    return objects["Deployment", name]["spec"]["template"]


def options(command: Any, template: Any) -> dict[str, Any]:
    """Returns the container's arguments as its own command reads them."""
    return dict(command.make_context("", list(template["spec"]["containers"][0]["args"])).params)


def test_one_value_gives_a_hub_an_entrance_behind_an_ingress() -> None:
    hub = made(charts.HUB, f"{HUB},serviceMonitor.enabled=true,networkPolicy.metricsNamespaces.name=monitoring")
    entrance, operator = pod(hub, "umbel-entrance"), pod(hub, "umbel-operator")
    assert hub["Deployment", "umbel-entrance"]["spec"]["replicas"] == 2
    assert options(run_command, operator)["entrance"] == "https://hub.example.org"
    told = options(entrance_command, entrance)
    assert (told["tls"], told["proxies"], told["join"]) == (None, 1, "umbel-entrance-join.umbel-system.svc:8445")
    tls = hub["Ingress", "umbel-entrance"]["spec"]["tls"]
    assert tls == [{"hosts": ["hub.example.org"], "secretName": certificate.SECRET}]
    for name, template in (("", entrance), ("-metrics", entrance), ("-join", operator)):
        service = hub["Service", f"umbel-entrance{name}"]["spec"]
        assert service["selector"].items() <= template["metadata"]["labels"].items()
        assert service["ports"][0]["targetPort"] in {p["name"] for p in template["spec"]["containers"][0]["ports"]}
    scraped = hub["ServiceMonitor", "umbel-entrance"]["spec"]["selector"]["matchLabels"]
    assert scraped.items() <= hub["Service", "umbel-entrance-metrics"]["metadata"]["labels"].items()
    rules = hub["NetworkPolicy", "umbel-operator"]["spec"]["ingress"]
    (rule,) = (rule for rule in rules if rule["ports"][0]["port"] == "entrance-join")
    assert rule["from"] == [{"podSelector": hub["Deployment", "umbel-entrance"]["spec"]["selector"]}]


def test_a_load_balancer_has_the_port_of_the_url_and_the_entrance_ends_tls() -> None:
    values = "entrance.type=LoadBalancer,entrance.tlsSecret=own,entrance.className=metal,entrance.annotations.a=b"
    hub = made(charts.HUB, f"{HUB}:8443,{values}")
    service, entrance = hub["Service", "umbel-entrance"], pod(hub, "umbel-entrance")
    assert [port["port"] for port in service["spec"]["ports"]] == [8443]
    assert (service["spec"]["loadBalancerClass"], service["metadata"]["annotations"]) == ("metal", {"a": "b"})
    told = options(entrance_command, entrance)
    assert (told["tls"], told["proxies"]) == (Path("/etc/umbel/tls"), 0)
    assert entrance["spec"]["volumes"][1]["secret"]["secretName"] == "own"
    assert ("Ingress", "umbel-entrance") not in hub


@pytest.mark.parametrize(
    ("host", "port", "families"),
    [
        ("192.0.2.1:8443", 8443, None),
        ("[2001:db8::1]:8443", 8443, "PreferDualStack"),
        ("[2001:db8::1]", 443, "PreferDualStack"),
    ],
)
def test_a_load_balancer_needs_no_dns_name(host: str, port: int, families: str | None) -> None:
    hub = made(charts.HUB, f"crds.enabled=false,entrance.type=LoadBalancer,entrance.url=https://{host}")
    service = hub["Service", "umbel-entrance"]["spec"]
    assert (service["ports"][0]["port"], service.get("ipFamilyPolicy")) == (port, families)
    assert f"--entrance=https://{host}" in pod(hub, "umbel-operator")["spec"]["containers"][0]["args"]


def test_a_url_that_names_the_service_needs_no_proxy() -> None:
    for host, port, tls in (
        ("umbel-entrance.umbel-system.svc", 443, Path("/etc/umbel/tls")),
        ("hub.example", 80, None),
    ):
        hub = made(charts.HUB, f"{HUB},entrance.type=ClusterIP,entrance.url=https://{host}")
        service = hub["Service", "umbel-entrance"]["spec"]
        assert ("type" in service, service["ports"][0]["port"]) == (False, port)
        assert options(entrance_command, pod(hub, "umbel-entrance"))["tls"] == tls


def test_helm_test_tries_to_reach_the_outlet_if_policies_forbid_that() -> None:
    def forbidden(values: str) -> str:
        return str(
            options(check_command, made(charts.SILO, f"{SILO},{values}")["Pod", "umbel-agent-test"])["forbidden"]
        )

    assert forbidden("outlet.enabled=true") == "app.kubernetes.io/name=umbel-outlet,app.kubernetes.io/instance=umbel"
    assert forbidden("outlet.enabled=false") == forbidden("networkPolicy.enabled=false") == ""


def test_a_proxy_on_8080_leaves_a_port_of_the_outlet_forbidden() -> None:
    """kube-router lets `helm test` through to any port that its egress names."""
    silo = made(charts.SILO, f"{SILO},env.HTTPS_PROXY=http://proxy:8080")
    allowed = {one["port"] for rule in silo["NetworkPolicy", "umbel-agent"]["spec"]["egress"] for one in rule["ports"]}
    assert {one["containerPort"] for one in pod(silo, "umbel-outlet")["spec"]["containers"][0]["ports"]} - allowed


def test_cert_manager_gets_its_own_secret_and_the_service_its_own_annotations() -> None:
    hub = made(charts.HUB, f"{HUB},{CERT_MANAGER},entrance.serviceAnnotations.a=b")
    assert hub["Ingress", "umbel-entrance"]["spec"]["tls"][0]["secretName"] == "umbel-entrance-cert-manager"
    assert hub["Service", "umbel-entrance"]["metadata"]["annotations"] == {"a": "b"}


def test_a_route_belongs_to_its_gateway() -> None:
    hub = made(charts.HUB, f"{HUB},entrance.type=HTTPRoute,entrance.gateway=edge/public,entrance.proxies=2")
    route = hub["HTTPRoute", "umbel-entrance"]["spec"]
    (gateway,) = route["parentRefs"]
    assert (gateway["namespace"], gateway["name"], route["hostnames"]) == ("edge", "public", ["hub.example.org"])
    assert options(entrance_command, pod(hub, "umbel-entrance"))["proxies"] == 2


def test_an_invitation_to_an_entrance_gives_a_silo_its_outlet(tmp_path: Path) -> None:
    (tmp_path / "bundle").write_text("kind: JoinBundle\nsilo: a\nurl: wss://hub.example.org\n")
    (tmp_path / "ca").write_text(pem := "-----BEGIN CERTIFICATE-----\nMIIB\n-----END CERTIFICATE-----\n")
    files = f"--set-file=join.bundle={tmp_path / 'bundle'},outlet.authorities={tmp_path / 'ca'}"
    silo = made(charts.SILO, "site.network.egress[0].cidr=10.1.0.0/16,site.network.egress[0].ports={443}", files)
    data = silo["ConfigMap", "umbel-agent"]["data"]
    network = parse(yaml.safe_load(data["site.yaml"])).network
    assert (network.outlet, len(network.egress), data["authorities.pem"]) == ("umbel-outlet", 1, pem)
    agent, outlet = pod(silo, "umbel-agent"), pod(silo, "umbel-outlet")
    seen = Outlet.of({"spec": {**silo["Service", "umbel-outlet"]["spec"], "clusterIP": "10.0.0.9"}})
    assert seen is not None
    assert seen.pods.items() <= outlet["metadata"]["labels"].items()
    told = options(outlet_command, outlet)
    assert told["listen"] == f"0.0.0.0:{seen.port}"
    assert f"--hub-secret={told['hub_secret']}" in agent["spec"]["containers"][0]["args"]
    for template in (agent, outlet):
        variables = template["spec"]["containers"][0]["env"]
        assert {"name": "SSL_CERT_FILE", "value": "/etc/umbel/authorities.pem"} in variables
    assert outlet["spec"]["serviceAccountName"] == "umbel-outlet"
    assert [volume["name"] for volume in outlet["spec"]["volumes"]] == ["site", "tmp"], "it does not get the bundle"
    assert silo["Role", "umbel-agent"]["rules"][-1]["resourceNames"] == ["umbel-outlet"]


@pytest.mark.parametrize(
    ("url", "ports"), [("wss://hub:9443", {1, 8443, 9443}), ("wss://hub", {1, 443, 8443}), ("https://hub:9443", {1})]
)
def test_a_silo_may_reach_the_entrance_of_its_bundle(tmp_path: Path, url: str, ports: set[int]) -> None:
    (tmp_path / "bundle").write_text(f"kind: JoinBundle\nsilo: a\nurl: {url}\n")
    values = "networkPolicy.hub.ports={1},networkPolicy.hub.cidrs={192.0.2.0/24}"
    silo = made(charts.SILO, values, f"--set-file=join.bundle={tmp_path / 'bundle'}")
    rules = silo["NetworkPolicy", "umbel-agent"]["spec"]["egress"]
    to_hub = [rule for rule in rules if rule.get("to") == [{"ipBlock": {"cidr": "192.0.2.0/24"}}]]
    assert {each["port"] for rule in to_hub for each in rule["ports"]} == ports


def test_an_upgrade_that_reuses_older_values_adds_nothing() -> None:
    hub = made(charts.HUB, "crds.enabled=false,entrance=null,alerts.entranceRefuses=null,prometheusRule.enabled=true")
    silo = made(charts.SILO, "site.silo=a,join.existingSecret=bundle,outlet=null")
    assert not [name for _, name in (*hub, *silo) if "entrance" in name or "outlet" in name]


@pytest.mark.parametrize(
    ("chart", "values", "says"),
    [
        (charts.HUB, f"{HUB}/umbel", "at '/entrance/url'"),
        (charts.HUB, "entrance.url=https://192.0.2.1", "give the entrance a DNS name"),
        (charts.HUB, "entrance.url=https://[2001:db8::1]:8443", "set entrance.type=LoadBalancer"),
        (charts.HUB, "entrance.url=https://192.0.2.256,entrance.type=LoadBalancer", "is not a valid IP address"),
        (charts.HUB, "entrance.url=https://192.0.2:8443,entrance.type=LoadBalancer", "is not a valid IP address"),
        (charts.HUB, f"{HUB},entrance.type=LoadBalancer,{CERT_MANAGER}", "set entrance.tlsSecret"),
        (charts.HUB, f"{HUB},join.enabled=false", "set join.enabled=true"),
        (charts.HUB, f"{HUB},entrance.type=HTTPRoute", "set both or neither"),
        (charts.SILO, "site.silo=a,hub.existingSecret=hub,outlet.enabled=true", "requires an invitation to the hub's"),
        (charts.SILO, f"{SILO},outlet.authorities=ca.pem", "with --set-file"),
        (
            charts.SILO,
            f"{SILO},site.policy.servers[0].cidr=10.1.0.0/16,site.policy.servers[0].ports={{1}}",
            "remove it",
        ),
    ],
)
def test_what_does_not_fit_together_is_refused(chart: Path, values: str, says: str) -> None:
    with pytest.raises(ClusterError, match=says):
        made(chart, values)
