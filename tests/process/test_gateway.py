"""One address for both transports, as behind a Gateway, and `compression.updates: Auto`.

The agent's outlet stands in for the Gateway: it too passes TLS on by the name that a client asks for. The names and the
certificate are those that the operator makes.
"""

import asyncio
import json
import time
from pathlib import Path
from urllib.parse import urlsplit

import pytest
import yaml

from umbel import job as jobs
from umbel.wire import pki
from umbel_operator.agent.decisions.routes import RouteAddress, Routes
from umbel_operator.agent.outlet.forwarding import OutletServer
from umbel_operator.hub.ca.hub_ca import HubCA
from umbel_operator.hub.manifests.common import JobIdentity
from umbel_operator.hub.manifests.second_transport import second_name, second_transport
from umbel_operator.hub.manifests.server import tls_routes
from umbel_operator.hub.settings import HubSettings

from .harness import APP, Control, Processes, manifest, wait_for

pytestmark = pytest.mark.process
SILOS = {"silo-1": "grpcs", "silo-2": "grpcs", "device": "https"}
VALUES = 4096
REST = 3 * 4 + 8  # bytes of what is not trained
WHOLE, INT8 = 4 * VALUES + REST, VALUES + 4 * 4 + REST  # 4 blocks, with a scale each


async def test_clients_of_both_transports_dial_one_address(processes: Processes, tmp_path: Path) -> None:
    expose = {"type": "Gateway", "gatewayRef": {"name": "front"}}
    job = manifest(
        [*SILOS],
        app={"client": "controlled:app", "config": {"size": VALUES}},
        rounds={"total": 2},
        compression={"updates": "Auto"},
        server={"transports": ["grpc", "http"], "expose": expose},
    )
    (tmp_path / "job.yaml").write_text(yaml.safe_dump(job))
    authority = pki.Authority.create(tmp_path / "ca")
    more = [second_name(second_transport(job), "steered", "default")]
    made = HubCA(authority, HubSettings()).tls("default", "steered", None, time.time(), more)
    (tmp_path / "tls").mkdir()
    for name, text in {"tls.crt": made.certificate, "tls.key": made.key, "ca.crt": made.bundle}.items():
        (tmp_path / "tls" / name).write_text(text)
    server = processes.start(
        [
            *("server", "--job", tmp_path / "job.yaml", "--state", tmp_path / "state", "--uid", "u", "--path", APP),
            *("--tls", tmp_path / "tls", "--listen", "grpcs://127.0.0.1:0,https://127.0.0.1:0"),
            *("--admin", "127.0.0.1:0", "--http", "127.0.0.1:0", "--endpoints", tmp_path / "endpoints.json"),
        ],
        output=tmp_path / "server.log",
    )
    await asyncio.to_thread(wait_for, (tmp_path / "endpoints.json").exists, "the server to be ready")
    listening = json.loads((tmp_path / "endpoints.json").read_text())["listening"]
    routes = tls_routes(JobIdentity("steered", "default", "u"), jobs.resolve(jobs.parse(job)), "v1")
    names = [route["spec"]["hostnames"][0] for route in routes]
    ports = [urlsplit(url).port or 0 for url in listening]
    leads = {name: RouteAddress("127.0.0.1", port) for name, port in zip(names, ports, strict=True)}

    async def look() -> Routes:
        return leads

    gateway = OutletServer(look, limit=100)
    port = await gateway.start("127.0.0.1", 0)
    try:
        clients = []
        for silo, scheme in SILOS.items():
            authority.issue(tmp_path / silo / "tls", pki.silo_id("umbel.local", silo))
            arguments = [
                *("client", "--server", f"{scheme}://127.0.0.1:{port}", "--tls", tmp_path / silo / "tls"),
                *("--server-name", dict(zip(("grpcs", "https"), names, strict=True))[scheme], "--path", APP),
                *("--client", "controlled:app", "--silo", silo, "--dataset", "any", "--state", tmp_path / silo / "s"),
            ]
            environment = {"UMBEL_TEST_CONTROL": str(Control(tmp_path / "control").folder)}
            clients.append(processes.start(arguments, environment=environment, output=tmp_path / f"{silo}.log"))
        ended = [await asyncio.to_thread(process.wait, 60) for process in [*clients, server]]
        assert ended == [0] * 4, (tmp_path / "device.log").read_text()
    finally:
        await gateway.close()
    for line in (tmp_path / "state/history.jsonl").read_text().splitlines():
        record = json.loads(line)
        if record["full"]:
            assert 0 < record["bytesUp"] - 2 * WHOLE < INT8, "only the device encodes and compresses its update"
            assert record["bytesSaved"] == 3 * WHOLE - record["bytesUp"]
            assert record["updateError"] is None, "it would be of the device alone"
