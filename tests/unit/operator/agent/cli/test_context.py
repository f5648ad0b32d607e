"""`--context` chooses the cluster of `umbel agent run`, `service` and `outlet`. No cluster is contacted."""

import sys
from contextlib import AbstractAsyncContextManager
from pathlib import Path

import pytest
import yaml
from commands import umbel

from umbel_operator.agent.backends.selection import OpenBackend
from umbel_operator.agent.outlet import cluster
from umbel_operator.kube import Kube

RUN = ("agent", "run", "--site", "site.yaml")
SERVICE = ("agent", "service", "--site", "site.yaml", "-o", "unit")
OUTLET = ("agent", "outlet", "--silo", "north", "--hub-secret", "hub")


@pytest.fixture(autouse=True)
def reached(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> list[tuple[str, str]]:
    """The API server and the namespace with which each agent or outlet would have started."""
    found, places = [], ("lab", "ward")
    kubeconfig = {
        "current-context": "lab",
        "clusters": [{"name": name, "cluster": {"server": f"https://{name}.invalid"}} for name in places],
        "contexts": [{"name": name, "context": {"cluster": name, "user": "u", "namespace": name}} for name in places],
        "users": [{"name": "u", "user": {"token": "t"}}],
    }

    async def outlet(api: Kube, namespace: str, *_: object) -> None:
        found.append((api.access.server, namespace))

    async def agent(_site: object, _hub: object, opening: AbstractAsyncContextManager[OpenBackend], *_: object) -> None:
        async with opening as opened:
            assert opened.silo is not None
            await outlet(opened.silo, opened.namespace)

    monkeypatch.chdir(tmp_path)
    Path("kubeconfig").write_text(yaml.safe_dump(kubeconfig))
    Path("site.yaml").write_text("silo: north")
    monkeypatch.setenv("KUBECONFIG", str(tmp_path / "kubeconfig"))
    monkeypatch.setattr("umbel_operator.service.logs.set_up", lambda level=None: None)
    monkeypatch.setattr("umbel_operator.cli.agent.agent.serve", agent)
    monkeypatch.setattr(cluster, "serve", outlet)
    return found


@pytest.mark.parametrize("command", [RUN, OUTLET])
def test_the_context_chooses_cluster_and_namespace(command: tuple[str, ...], reached: list[tuple[str, str]]) -> None:
    umbel(*command, "--kubeconfig", "kubeconfig")
    umbel(*command, "--kubeconfig", "kubeconfig", "--context", "ward")
    umbel(*command, "--context", "ward")
    assert reached == [(f"https://{name}.invalid", name) for name in ("lab", "ward", "ward")]
    assert "attic" in umbel(*command, "--context", "attic", fails=True)


def test_a_service_is_told_the_context_and_its_kubeconfig() -> None:
    assert "also specify --kubeconfig" in umbel(*SERVICE, "--context", "ward", fails=True)
    umbel(*SERVICE, "--kubeconfig", "kubeconfig", "--context", "ward")
    assert '/kubeconfig" "--context=ward"' in Path("unit").read_text()


@pytest.mark.parametrize("command", [RUN, SERVICE])
def test_only_a_cluster_has_a_context(command: tuple[str, ...]) -> None:
    Path("site.yaml").write_text(yaml.safe_dump({"silo": "north", "process": {"python": sys.executable}}))
    assert "--context: does not apply to the backend process" in umbel(*command, "--context", "ward", fails=True)
