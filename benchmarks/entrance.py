"""What the hub's entrance costs: the time of a round, CPU time for each byte, and memory.

    python benchmarks/entrance.py [--only round|throughput|memory|cuts] [--megabytes N] [--silos N]

The entrance is the shipped service in a process of its own, with the imports of `umbel hub entrance`. It is told the
silos' keys and servers instead of watching an API server. It runs once behind an ingress that would end the outer TLS,
and once ending it itself. Only the round depends on the machine's load: real server and clients, each silo on a line of
100 Mbit/s and 20 ms, directly and through outlet and entrance. `--only cuts` compares a whole job on slower lines with
the same job behind a load balancer that cuts each connection after 30 s. Needs Linux.
"""

import argparse
import asyncio
import contextlib
import dataclasses
import functools
import os
import ssl
import sys
import tempfile
import time
from base64 import b64encode
from collections.abc import AsyncIterator
from importlib import import_module
from pathlib import Path
from typing import Any

from aiohttp import web
from cryptography.hazmat.primitives.asymmetric import ec
from helpers.processes import NAME, Server, Work
from lines import ROUNDS, Line, ended, run
from prometheus_client import CollectorRegistry

from umbel.server.hardening import allow_connections
from umbel.wire import pki
from umbel_operator.agent.decisions.routes import Routes
from umbel_operator.agent.outlet.forwarding import OutletServer
from umbel_operator.api import joining, names
from umbel_operator.hub.entrance.directory import Directory
from umbel_operator.hub.entrance.main import accepting
from umbel_operator.hub.entrance.service import EntranceService
from umbel_operator.hub.join.decisions import JoinInvitation
from umbel_operator.tunnel import carry, protocol
from umbel_operator.tunnel.dial import Entrance, dial

LOCAL = "127.0.0.1"
LINES = [Line(100, 20)] * 4
SLOW_LINES = [Line(10, 40)] * 3
CUT_SECONDS = 30.0
IDLE = (protocol.API, protocol.API, NAME)  # an idle silo's tunnels: a watch, its heartbeat, and a waiting client
CHUNK = bytes(carry.FRAME_BYTES)
TLS_ENDS = {False: "an ingress", True: "the entrance"}


def key_of(number: int) -> ec.EllipticCurvePrivateKey:
    return ec.derive_private_key(number + 1, ec.SECP256R1())


async def serve(silos: int, target: int, tls: str) -> None:
    """The entrance's process. It prints its port, and ends with its standard input."""
    import_module("umbel_operator.cli.hub")
    directory, context = Directory((LOCAL, target), (LOCAL, target)), None
    for number in range(silos):
        meta = {"name": f"s{number}", "namespace": names.silo_namespace(f"s{number}")}
        data = JoinInvitation("hash", 0.0, joining.public_part(key_of(number).public_key())).data()
        secret = {"metadata": meta, "data": {name: b64encode(text.encode()).decode() for name, text in data.items()}}
        inside = {**meta, "annotations": {names.SERVER_ADDRESS: f"{LOCAL}:{target}"}}
        directory.note("Silo", {"metadata": meta}, gone=False)
        directory.note("Secret", secret, gone=False)
        directory.note("FederatedClient", {"metadata": inside, "spec": {"server": {"name": NAME}}}, gone=False)
    if tls:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(f"{tls}/tls.crt", f"{tls}/tls.key")
    runner = web.AppRunner(EntranceService(directory, CollectorRegistry()).application(), access_log=None)
    await runner.setup()
    async with accepting(runner, (LOCAL, 0), context) as port:
        print(port, flush=True)
        await asyncio.to_thread(sys.stdin.read)
    await runner.cleanup()


@dataclasses.dataclass(frozen=True)
class Running:
    """An entrance's process."""

    pid: int
    port: int
    scheme: str
    authorities: str

    def of(self, silo: int, port: int = 0) -> Entrance:
        return Entrance(f"{self.scheme}://localhost:{port or self.port}", self.authorities, f"s{silo}", key_of(silo))

    def cpu_seconds(self) -> float:
        fields = Path(f"/proc/{self.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def open_files(self) -> int:
        return len(list(Path(f"/proc/{self.pid}/fd").iterdir()))

    def peak_mib(self) -> float:
        return int(Path(f"/proc/{self.pid}/status").read_text().partition("VmHWM:")[2].split()[0]) / 1024


@contextlib.asynccontextmanager
async def entrance(silos: int, target: int, tls: bool) -> AsyncIterator[Running]:
    with tempfile.TemporaryDirectory(prefix="umbel-bench-") as folder:
        authority, pipe = pki.Authority.generate(), asyncio.subprocess.PIPE
        authority.issue(Path(folder), "spiffe://umbel.local/entrance", ["localhost"])
        words = __file__, "--serve", str(silos), str(target), folder if tls else ""
        process = await asyncio.create_subprocess_exec(sys.executable, *words, stdin=pipe, stdout=pipe)
        assert process.stdout is not None
        try:
            port = int(await process.stdout.readline())
            yield Running(process.pid, port, "wss" if tls else "ws", authority.bundle.decode())
        finally:
            process.kill()
            await process.wait()


@contextlib.asynccontextmanager
async def echo() -> AsyncIterator[int]:
    """A target that returns what it gets."""

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError, asyncio.CancelledError):
            while data := await reader.read(len(CHUNK)):
                writer.write(data)
                await writer.drain()

    with contextlib.closing(await asyncio.start_server(answer, LOCAL, 0, limit=len(CHUNK))) as server:
        yield server.sockets[0].getsockname()[1]


async def throughput(tls: bool, megabytes: int) -> float:
    """Returns the Gbit that the entrance passes on in one second of CPU time, half of them in each direction."""
    chunks = max(1, megabytes * 10**6 // len(CHUNK))

    async def there_and_back(silo: Entrance) -> None:
        async def send() -> None:
            for _ in range(chunks):
                await tunnel.socket.send_bytes(CHUNK)

        async with dial(silo, NAME) as tunnel, asyncio.TaskGroup() as group:
            group.create_task(send())
            left = chunks * len(CHUNK)
            while left:
                left -= len(await tunnel.socket.receive_bytes())

    async with echo() as target, entrance(len(LINES), target, tls) as running:
        before = running.cpu_seconds()
        await asyncio.gather(*(there_and_back(running.of(number)) for number in range(len(LINES))))
        return 2 * len(LINES) * chunks * len(CHUNK) * 8e-9 / max(running.cpu_seconds() - before, 0.01)


async def idle(tls: bool, silos: int) -> float:
    """Returns the entrance's MiB with the open tunnels of these silos, each of which has carried a message."""
    async with echo() as target, entrance(silos, target, tls) as running, contextlib.AsyncExitStack() as stack:
        tunnels, kept_alive = [], time.monotonic()
        for number in range(silos):
            for name in IDLE:
                tunnels.append(await stack.enter_async_context(dial(running.of(number), name)))
                await tunnels[-1].socket.send_bytes(bytes(4096))
                await tunnels[-1].socket.receive_bytes()
            if time.monotonic() - kept_alive > carry.KEEP_ALIVE_SECONDS:
                kept_alive = time.monotonic()
                for tunnel in tunnels:
                    await tunnel.socket.send_bytes(b"")
        if running.open_files() < 2 * len(tunnels):
            raise SystemExit("the entrance has closed tunnels: the run failed")
        return running.peak_mib()


async def stalled(tls: bool) -> tuple[float, float]:
    """A silo sends up to 2 GiB and reads no answer, so both directions stall. Returns the entrance's MiB, and the MiB
    that were taken from the silo."""
    async with echo() as target, entrance(1, target, tls) as running, dial(running.of(0), NAME) as tunnel:
        sent = 0
        with contextlib.suppress(TimeoutError):
            while sent < 2 << 30:
                await asyncio.wait_for(tunnel.socket.send_bytes(CHUNK), 5)
                sent += len(CHUNK)
        return running.peak_mib(), sent / (1 << 20)


async def through_the_entrance(work: Work, lines: list[Line], lifetime: float | None = None) -> list[dict[str, Any]]:
    """Like `lines.run`. Each line is between a silo's outlet and an entrance that ends the outer TLS.
    ``lifetime``: seconds after which a line cuts each connection."""
    shaping = import_module("wire.lines")

    async def look() -> Routes:
        return {NAME: frozenset([LOCAL])}

    async with contextlib.AsyncExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="umbel-bench-"))
        server, clients = Server(Path(folder), [f"s{number}" for number in range(len(lines))], work), []
        target = int((await asyncio.to_thread(server.url)).rpartition(":")[2])
        running = await stack.enter_async_context(entrance(len(lines), target, tls=True))
        for number, line in enumerate(lines):
            shaped = shaping.Shaped(
                f"{LOCAL}:{running.port}", shaping.Shape(line.mbit, line.trip / 2000, lifetime=lifetime)
            )
            port = int((await stack.enter_async_context(shaped.listening())).rpartition(":")[2])
            outlet = OutletServer(look, 8)
            outlet.entrance = functools.partial(running.of, number, port)
            stack.push_async_callback(outlet.close)
            clients.append(server.client(f"s{number}", f"grpcs://{LOCAL}:{await outlet.start(LOCAL, 0)}"))
        await asyncio.to_thread(ended, server.process, clients)
        return server.history()


async def rounds(megabytes: int) -> None:
    work, seconds = Work(megabytes, ROUNDS), []
    for records in (await run(LINES, work), await through_the_entrance(work, LINES)):
        if [record["full"] for record in records] != [len(LINES)] * ROUNDS:
            raise SystemExit("not all updates have arrived: the run failed")
        seconds.append(records[-1]["seconds"]["train"] + records[-1]["seconds"]["close"])
    direct, through = seconds
    print(f"a round of {len(LINES)} × {megabytes} MB, each {LINES[0]}: {direct:.2f} s directly, ", end="")
    print(f"{through:.2f} s through the entrance ({through / direct:.3f} ×)")


async def cuts(megabytes: int) -> None:
    """Both jobs run at the same time, since they mostly wait for their lines."""

    async def seconds(lifetime: float | None) -> float:
        began = time.monotonic()
        records = await through_the_entrance(Work(megabytes, ROUNDS), SLOW_LINES, lifetime)
        if [record["full"] for record in records] != [len(SLOW_LINES)] * ROUNDS:
            raise SystemExit("not all updates have arrived: the run failed")
        return time.monotonic() - began

    usual, cut = await asyncio.gather(seconds(None), seconds(CUT_SECONDS))
    print(f"a job of {len(SLOW_LINES)} × {megabytes} MB, each {SLOW_LINES[0]}: {usual:.0f} s, ", end="")
    print(f"and {cut:.0f} s if connections are cut after {CUT_SECONDS:.0f} s ({cut / usual:.3f} ×)")


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", choices=("round", "throughput", "memory", "cuts"))
    parser.add_argument("--megabytes", type=int, default=100, help="of the model, and of a silo for the throughput")
    parser.add_argument("--silos", type=int, default=1000, help="that are idle")
    parser.add_argument("--serve", nargs=3, help=argparse.SUPPRESS)
    options = parser.parse_args()
    allow_connections()
    if options.serve:
        return await serve(int(options.serve[0]), int(options.serve[1]), options.serve[2])
    for tls, end in TLS_ENDS.items():
        if options.only in (None, "throughput"):
            print(f"{end} ends TLS: {await throughput(tls, options.megabytes):.1f} Gbit for a CPU second", flush=True)
        if options.only in (None, "memory"):
            print(f"{end} ends TLS: {await idle(tls, options.silos):.0f} MiB with {options.silos} idle silos")
            print("{} ends TLS: {:.0f} MiB with a reader that stalls after {:.0f} MiB".format(end, *await stalled(tls)))
    if options.only in (None, "round"):
        await rounds(options.megabytes)
    if options.only == "cuts":
        await cuts(options.megabytes)


if __name__ == "__main__":
    asyncio.run(main())
