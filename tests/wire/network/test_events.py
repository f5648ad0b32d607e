"""Every network event at every moment, over every transport: the work arrives, and little is sent twice.

Each transport has one job of one round, with a real server. Each cell of the table is a silo of that job, with Umbel's
client and a link of its own. The client speaks no HTTP/2, so HAProxy translates for it, on its side of the link.
"""

import asyncio
import contextlib
import itertools
import sys
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import numpy as np
import pytest
from safetensors.numpy import load_file
from unit.client.fakes import user_code

import umbel
from umbel.client.connection.member import Timing
from umbel.client.connection.training_member import TrainingMember
from umbel.wire.registry import transport_for

from ..deployment import PATIENCE, SERVER_NAME, Deployment, deployed, eventually, manifest
from . import haproxy, short_timers
from .link import Link

pytestmark = pytest.mark.process

EVENTS = ("cut", "silent-connection", "outage", "idle-proxy", "slow-link")
MOMENTS = ("waiting", "download", "training", "upload", "final-model")
TRANSPORTS = {"gRPC": "grpcs", "HTTP/1.1": "https", "HTTP/2": "https"}
VALUES = 500_000
NBYTES = 4 * VALUES
HALFWAY = {"download": ("down", 0.5 * NBYTES), "upload": ("up", 0.5 * NBYTES), "final-model": ("down", 1.5 * NBYTES)}
STEP = np.random.default_rng(0).integers(1, 64, VALUES).astype(np.float32) / 64  # a misplaced byte would show


class Silo(umbel.Client):
    """Adds ``number`` times `STEP` to the model. ``event`` happens to its link at ``moment``."""

    def __init__(self, number: int, event: str, moment: str, port: int) -> None:
        self.name, self.moment, self.link, self.trainings = f"silo-{number}", moment, Link(port), 0
        self.cell = f"{event} at {moment}"
        self.happening: asyncio.Task[None] | None = None
        self._number, self._loop = number, asyncio.get_running_loop()
        self._event = getattr(self.link, event.replace("-", "_"))
        self.link.moved = self._moved

    def _moved(self) -> None:
        way, count = HALFWAY.get(self.moment, ("up", float("inf")))
        if self.happening is None and self.link.passed[way] > count:
            self.happening = asyncio.create_task(self._event())

    async def reach(self, moment: str) -> None:
        if moment == self.moment:
            self.happening = asyncio.create_task(self._event())
            await self.happening

    def initial(self, ctx: umbel.Context) -> dict[str, Any]:
        return {"w": np.zeros(VALUES, np.float32)}

    def num_examples(self, ctx: umbel.Context) -> int:
        return 100

    def fit(self, parameters: dict[str, Any], ctx: umbel.Context) -> umbel.Update:
        self.trainings += 1
        self.downloaded = self.link.passed["down"]
        asyncio.run_coroutine_threadsafe(self.reach("training"), self._loop).result()
        return umbel.Update({"w": parameters["w"] + self._number * STEP})


async def take_part(server: Deployment, silo: Silo, port: int) -> str:
    url = f"{urlsplit(server.url).scheme}://127.0.0.1:{port}"
    connect = partial(transport_for(url).connect, url, server.credentials(silo.name), SERVER_NAME)
    (state := server.folder / silo.name).mkdir()
    timing = Timing(first_retry=0.2, longest_retry=1.0, farewell=1.0)
    return await TrainingMember(user_code(silo, state, silo.name), connect, timing).run()


async def run_job(server: Deployment, silos: list[Silo], ports: dict[str, int]) -> None:
    """The last silo joins late, so that the others have to wait for the round."""
    *early, last = silos
    async with asyncio.timeout(3 * PATIENCE), asyncio.TaskGroup() as group:
        members = [group.create_task(take_part(server, silo, ports[silo.name])) for silo in early]
        await eventually(lambda: server.metrics()["fl_silos{state=connected}"] == len(early), "the silos")
        await asyncio.gather(*(silo.reach("waiting") for silo in early))
        members.append(group.create_task(take_part(server, last, ports[last.name])))
    assert {member.result() for member in members} == {"Complete"}


def check(server: Deployment, silos: list[Silo]) -> None:
    mean = STEP * (len(silos) + 1) / 2
    for silo in silos:
        assert silo.happening is not None, silo.cell
        assert silo.trainings == 1, silo.cell
        final = load_file(server.folder / silo.name / "model.safetensors")["w"]
        assert np.allclose(final, mean, rtol=1e-6), silo.cell
        transfers = [silo.downloaded, silo.link.passed["up"], silo.link.passed["down"] - silo.downloaded]
        assert NBYTES <= min(transfers) <= max(transfers) <= 1.2 * NBYTES, (silo.cell, transfers)


@pytest.mark.parametrize("transport", TRANSPORTS)
@pytest.mark.system
async def test_the_work_arrives(transport: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """One more silo has a slow download through a real load balancer, which closes its idle connections."""
    short_timers.shorten(monkeypatch.setattr)
    cells = list(itertools.product(EVENTS, MOMENTS))
    count = len(cells) + 1
    job = manifest(
        [f"silo-{number + 1}" for number in range(count)],
        app={"client": "counting:app", "config": {"size": VALUES}},
        rounds={"total": 1, "updates": count, "quorum": count, "gatherSeconds": 86_400},
    )
    async with contextlib.AsyncExitStack() as stack:
        program = (sys.executable, short_timers.__file__)
        server = stack.enter_context(deployed(tmp_path, job, TRANSPORTS[transport], program))
        port = urlsplit(server.url).port or 0
        balanced = stack.enter_context(haproxy.running(tmp_path / "hub.cfg", {"hub": haproxy.balancer(port)}))["hub"]
        silos = [Silo(number, *cell, port) for number, cell in enumerate(cells, 1)]
        silos.insert(0, Silo(count, "slow-link", "download", balanced))
        ports = {silo.name: await stack.enter_async_context(silo.link.listening()) for silo in silos}
        if transport == "HTTP/2":
            sections = {name: haproxy.to_http2(server, name, near) for name, near in ports.items()}
            ports = stack.enter_context(haproxy.running(tmp_path / "silos.cfg", sections))
        await run_job(server, silos, ports)
    check(server, silos)
