"""Silos whose only way out is a proxy that inspects TLS, allows one host name, and cuts connections.

Operator, entrance, agents, server and clients are real processes. No ingress is in between, and the test writes the
FederatedClients, because no pod can run here.
"""

from __future__ import annotations

import contextlib
import subprocess
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml
from agent.federation import DIGITS, UMBEL, Agent, Federation, federation, process_site, until
from api.entrance import entrance
from api.joining import Hub
from cluster.federation import unasked
from safetensors.numpy import load_file
from tunnels import HOST, InspectingProxy
from umbel_cluster.api import Api
from umbel_cluster.ports import free_port

from umbel.wire import pki
from umbel_operator import names

pytestmark = [pytest.mark.api, pytest.mark.process]

SILOS = ["walled-1", "walled-2", "walled-3"]
ROUNDS = 4
CUT_BYTES = 80_000  # more than a round takes, and less than the job


@contextlib.contextmanager
def hub_behind_proxy(api: Api, folder: Path) -> Iterator[tuple[Hub, InspectingProxy, str]]:
    """Also yields the URL of the entrance's metrics."""
    hub, inner, port = Hub(api, folder), f"127.0.0.1:{free_port()}", free_port()
    hub.entrance = f"wss://{HOST}"
    with contextlib.ExitStack() as stack:
        stack.callback(hub.stop)
        hub.start(0, "--entrance", f"https://{HOST}", "--entrance-join", inner)
        http = stack.enter_context(entrance(api, folder, inner, port))
        yield hub, stack.enter_context(InspectingProxy(folder, port).in_a_thread()), f"http://{http}/metrics"


def join(job: Federation, hub: Hub, proxy: InspectingProxy, silo: str) -> None:
    """The server's URL leads nowhere, so only the entrance knows where the server is."""
    options = ["--backend=process", "--join", str(hub.invite(silo))]
    job.ask(silo, server={"url": f"grpcs://127.0.0.1:{free_port()}", "name": pki.server_name(job.job, "default")})
    inside = job.endpoints["federation"].removeprefix("grpcs://")
    job.api.kubectl("annotate", "fc", job.name(silo), "-n", f"umbel-silo-{silo}", f"{names.SERVER_ADDRESS}={inside}")
    datasets = {f"digits-{SILOS.index(silo) + 1}-of-3": {}}
    site = {"silo": silo, "policy": unasked("registry.example.org/acme/*"), "datasets": datasets, **process_site()}
    (job.folder / silo).mkdir()
    job.agents[silo] = Agent(silo, job.folder / silo, site, options, proxy.environment)
    job.agents[silo].start()


def by_umbel_run(job: Federation) -> dict[str, bytes]:
    folder = job.folder / "local"
    folder.mkdir()
    for file in DIGITS.glob("*.py"):
        (folder / file.name).symlink_to(file)
    (folder / "job.yaml").write_text(yaml.safe_dump(job.manifest()))
    subprocess.run([UMBEL, "run", folder, "--quiet", "-o", folder / "run"], check=True)
    return bits(folder / "run/model.safetensors")


def bits(file: Path) -> dict[str, bytes]:
    return {name: tensor.tobytes() for name, tensor in load_file(file).items()}


def test_a_job_under_secure_aggregation_has_the_bits_of_umbel_run(api: Api, tmp_path: Path) -> None:
    spec = {"rounds": {"total": ROUNDS, "timeoutSeconds": 300}, "privacy": {"secureAggregation": "Everyone"}}
    with federation(api, tmp_path, SILOS, **spec) as job, hub_behind_proxy(api, tmp_path) as (hub, proxy, metrics):
        proxy.cut_after = CUT_BYTES
        for silo in SILOS:
            join(job, hub, proxy, silo)

        def kept() -> bool:
            return all([job.condition(silo, "Finished").get("reason") == "ModelKept" for silo in SILOS])  # noqa: C419

        until(kept, "every silo has the model", lambda: job.agents[SILOS[0]].log() + job.server_log())
        models = [bits(agent.client_folder() / "state/model.safetensors") for agent in job.agents.values()]
        with urllib.request.urlopen(metrics, timeout=60) as answer:
            counts = dict(line.rsplit(" ", 1) for line in answer.read().decode().splitlines() if line[0] != "#")
        assert all(float(counts[f'fl_entrance_bytes_total{{target="{to}"}}']) for to in ("join", "api", "server"))
        assert float(counts['fl_entrance_bytes_total{target="server"}']) > len(SILOS) * CUT_BYTES
        assert proxy.cuts >= len(SILOS)
        for silo in SILOS:
            job.delete(silo)
    assert models == [by_umbel_run(job)] * len(SILOS)
