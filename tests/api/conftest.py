"""Tests against a real API server: etcd, kube-apiserver and kube-controller-manager, without a node."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from umbel_cluster.api import Api
from umbel_cluster.rest import UMBEL

from .joining import Agent, Hub
from .operator_process import Operator, install
from .proxy import Proxy, between, kubeconfig_for


@pytest.fixture
def proxy(api: Api) -> Iterator[Proxy]:
    with between(api.kubeconfig) as made:
        yield made


@pytest.fixture
def operator(proxy: Proxy, tmp_path: Path) -> Iterator[Operator]:
    """An operator behind the proxy, which is not started yet."""
    made = Operator(kubeconfig_for(proxy, tmp_path / "kubeconfig"), tmp_path)
    yield made
    made.kill()


@pytest.fixture(scope="module")
def hub(api: Api, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Hub]:
    install(api, [])
    made = Hub(api, tmp_path_factory.mktemp("hub"))
    try:
        made.start()
        yield made
    finally:
        made.stop()


@pytest.fixture
def silo(request: pytest.FixtureRequest, hub: Hub) -> Iterator[str]:
    """A unique name for each test. Everything of the silo is removed afterwards."""
    name = request.node.name.replace("_", "-").removeprefix("test-").split("[")[0][:45].strip("-")
    yield name
    if hub.api.client.find(f"{UMBEL}/silos/{name}"):
        hub.umbel("silo", "remove", name)


@pytest.fixture
def agent(silo: str, tmp_path: Path) -> Iterator[Agent]:
    made = Agent(silo, tmp_path)
    yield made
    made.stop()
