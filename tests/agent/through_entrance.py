"""Silos that join a hub and reach it through its entrance."""

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from agent.silos_with_agents import Agent, Federation
from api.entrance import entrance
from api.joining import Hub
from api.operator_process import install
from cluster.two_clusters import unasked
from tunnels import HOST, InspectingProxy
from umbel_cluster.api import Api
from umbel_cluster.ports import free_port

from umbel.wire import pki
from umbel_operator.api import names
from umbel_operator.api.joining import read_bundle
from umbel_operator.hub.entrance import certificate

SILOS = ["walled-1", "walled-2", "walled-3"]


class Route(NamedTuple):
    """``metrics``: the URL of the entrance's metrics."""

    hub: Hub
    proxy: InspectingProxy
    metrics: str


@pytest.fixture(scope="module")
def route(api: Api, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Route]:
    install(api, [])
    api.kubectl("create", "service", "clusterip", certificate.OWNER, "--tcp=80", "-n", "umbel-system")
    folder = tmp_path_factory.mktemp("hub")
    hub, inner, port = Hub(api, folder), f"127.0.0.1:{free_port()}", free_port()
    hub.entrance = f"wss://{HOST}"
    with contextlib.ExitStack() as stack:
        stack.callback(hub.stop)
        hub.start(0, "--entrance", f"https://{HOST}", "--entrance-join", inner)
        http = stack.enter_context(entrance(api, folder, inner, port))
        proxy = InspectingProxy(folder, port, read_bundle(hub.invite("walled-0")).authorities)
        yield Route(hub, stack.enter_context(proxy.in_a_thread()), f"http://{http}/metrics")
        for name in api.kubectl("get", "silos", "-o=jsonpath={.items[*].metadata.name}").split():
            if name.startswith("walled-"):  # other modules share the API server, and count its invited silos
                hub.umbel("silo", "remove", name)
    api.kubectl("delete", "service", certificate.OWNER, "-n", "umbel-system")


def ask(job: Federation, silo: str) -> None:
    """The server's URL leads nowhere, so only the entrance knows where the server is."""
    job.ask(silo, server={"url": f"grpcs://127.0.0.1:{free_port()}", "name": pki.server_name(job.job, "default")})
    inside = job.endpoints["federation"].removeprefix("grpcs://")
    job.api.kubectl("annotate", "fc", job.name(silo), "-n", f"umbel-silo-{silo}", f"{names.SERVER_ADDRESS}={inside}")


def join(job: Federation, silo: str, bundle: Path, backend: dict[str, Any], environment: dict[str, str]) -> Agent:
    ask(job, silo)
    datasets = {f"digits-{SILOS.index(silo) + 1}-of-3": {}}
    site = {"silo": silo, "policy": unasked("registry.example.org/acme/*"), "datasets": datasets, **backend}
    (job.folder / silo).mkdir()
    options = [f"--backend={next(iter(backend))}", "--join", str(bundle)]
    job.agents[silo] = Agent(silo, job.folder / silo, site, options, environment)
    job.agents[silo].start()
    return job.agents[silo]
