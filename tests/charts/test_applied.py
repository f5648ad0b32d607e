"""The charts on a real API server, with the manual's values for each platform. No cloud, Argo CD or cert-manager
runs."""

import json
from base64 import b64decode
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest
import yaml
from api.operator_process import until
from docs.text import ROOT, blocks
from umbel_cluster import api as _api
from umbel_cluster import charts
from umbel_cluster.tools import built

from umbel.wire import pki
from umbel_operator.hub.ca.hub_ca import HubCA
from umbel_operator.hub.entrance import certificate
from umbel_operator.hub.settings import HubSettings
from umbel_operator.kube import SECRET, Kube

from .sample_values import EVERYTHING

pytestmark = pytest.mark.api

SYSTEM = "umbel-system"
URL = "--set=entrance.url=https://hub.example.org"
EXAMPLES = [yaml.safe_load(block.text) for block in blocks("yaml") if block.page == ROOT / "docs/hub/entrance.md"]


@pytest.fixture(scope="module")
def api(tmp_path_factory: pytest.TempPathFactory) -> Iterator[_api.Api]:
    files = [built("gateway-api") / "gateway.networking.k8s.io_httproutes.yaml"]
    for kind in ("servicemonitors", "podmonitors", "prometheusrules"):
        files.append(built("prometheus-operator") / f"monitoring.coreos.com_{kind}.yaml")
    with _api.serving(tmp_path_factory.mktemp("api")) as serving:
        for file in files:
            serving.kubectl("apply", "--server-side", "-f", str(file))
            group, kind = file.stem.split("_")
            path = f"/apis/{group}/v1/{kind}"
            until(lambda path=path: serving.client.status("GET", path) == 200, f"{kind} are served")
        serving.kubectl("create", "namespace", SYSTEM)
        yield serving


def changed(rendered: Any, stored: Any, path: str) -> Iterator[str]:
    """Yields the rendered fields that the API server has changed or dropped."""
    if isinstance(rendered, dict) and isinstance(stored, dict):
        for name, value in rendered.items():
            yield from changed(value, stored.get(name), f"{path}.{name}")
    elif isinstance(rendered, list) and isinstance(stored, list) and len(rendered) == len(stored):
        for one, other in zip(rendered, stored, strict=True):
            yield from changed(one, other, f"{path}[]")
    elif rendered != stored:
        yield f"{path}: {rendered!r} became {stored!r}"


def stored_unchanged(api: _api.Api, chart: Path, *values: str) -> dict[tuple[str, str], Any]:
    """Only in the usual built-in kinds may the API server add defaults, because Argo CD knows those."""
    rendered = charts.rendered(chart, "--no-hooks", *values)
    how = "--server-side", "--dry-run=server", "--validate=strict", "-o=json"
    stored = json.loads(api.kubectl("apply", *how, "-f", "-", input=yaml.safe_dump_all(rendered)))["items"]
    faults = []
    for one, other in zip(rendered, stored, strict=True):
        faults += changed(one, other, f"{one['kind']}/{one['metadata']['name']}")
        if one["apiVersion"].startswith(("gateway.", "monitoring.", "admissionregistration.")):
            assert one["spec"] == other["spec"]
    assert not faults, "\n".join(faults)
    return {(obj["kind"], obj["metadata"]["name"]): obj for obj in stored}


def test_the_api_server_stores_what_was_rendered(api: _api.Api) -> None:
    more = "--set=entrance.type=HTTPRoute,entrance.gateway=edge/public,submitters=Checked,rbac.aggregate=true"
    assert ("HTTPRoute", "umbel-entrance") in stored_unchanged(api, charts.HUB, *EVERYTHING[charts.HUB], URL, more)
    more = "--set=hub.existingSecret=,join.existingSecret=bundle,outlet.enabled=true,env.HTTPS_PROXY=http://proxy:8080"
    assert ("Service", "umbel-outlet") in stored_unchanged(api, charts.SILO, *EVERYTHING[charts.SILO], more)


@pytest.mark.parametrize(
    "values",
    [one for one in EXAMPLES if "entrance" in one],
    ids=["GKE", "EKS", "AKS", "OpenShift", "IP address", "cert-manager"],
)
def test_a_platforms_values_reach_the_object_that_it_reads(api: _api.Api, tmp_path: Path, values: Any) -> None:
    file = tmp_path / "values.yaml"
    file.write_text(yaml.safe_dump(values))
    hub = stored_unchanged(api, charts.HUB, f"--values={file}", "--set=crds.enabled=false")
    given = values["entrance"]
    if given.get("type") == "LoadBalancer":
        read = hub["Service", "umbel-entrance"]
        assert read["spec"].get("loadBalancerClass") == given.get("className")
        port = urlsplit(given["url"]).port or 443
        assert (read["spec"]["type"], read["spec"]["ports"][0]["port"]) == ("LoadBalancer", port)
    else:
        read = hub["Ingress", "umbel-entrance"]
        assert read["spec"].get("ingressClassName") == given.get("className")
    assert read["metadata"].get("annotations") == given.get("annotations")


def own_certificate() -> bytes:
    return HubCA(pki.Authority.generate(), HubSettings()).for_entrance("hub.example.org")[0]


@pytest.fixture
async def operator(api: _api.Api) -> AsyncIterator[Kube]:
    kube = Kube.from_kubeconfig(api.kubeconfig)
    yield kube
    await kube.delete(SECRET, certificate.SECRET, SYSTEM)
    await kube.close()


@pytest.mark.parametrize(
    "change",
    [
        {"metadata": {"annotations": {"cert-manager.io/certificate-name": "hub"}}},
        {"metadata": {"labels": {"app.kubernetes.io/managed-by": None}}},
        {"stringData": {"tls.crt": pki.Authority.generate().bundle.decode()}},
    ],
)
async def test_the_operator_renews_only_its_own_certificate(operator: Kube, change: dict[str, Any]) -> None:
    assert await certificate.store(operator, SYSTEM, own_certificate(), b"key")
    restored = {"stringData": {"tls.crt": own_certificate().decode()}}
    await operator.patch(SECRET, certificate.SECRET, SYSTEM, restored)
    assert await certificate.store(operator, SYSTEM, own_certificate(), b"renewed key")
    theirs = await operator.patch(SECRET, certificate.SECRET, SYSTEM, change)
    assert b64decode(theirs["data"]["tls.key"]) == b"renewed key"
    assert not await certificate.store(operator, SYSTEM, own_certificate(), b"key")
    assert await operator.get(SECRET, certificate.SECRET, SYSTEM) == theirs
