"""Measures the traffic of real devices that do not train, for `devices.py --idle-bytes`. It needs Linux.

Each device is an `umbel client` behind a TCP relay, which counts both directions, and the IP and TCP headers of every
segment. A device that backs off would take hours to watch. So it runs with pauses of one second instead, and the bytes
of one attempt are multiplied by the attempts that fit into an hour of its real pauses, at their shortest.

Run as a program, this file is that client: it prints a line after each attempt.
"""

import asyncio
import contextlib
import json
import socket
import struct
import sys
from collections.abc import Sequence
from pathlib import Path
from unittest import mock
from urllib.parse import urlsplit

from umbel.cli.main import run
from umbel.client.connection.device_retries import FIXED_SHARE, LONGEST_SECONDS, DeviceBackoff
from umbel.client.eligibility.rest import Rest
from umbel.wire import pki

NAME = pki.server_name("bench", "default")
ATTEMPTS = 4
ATTEMPTS_PER_HOUR = 3600 / (FIXED_SHARE * LONGEST_SECONDS)
WATCH_SECONDS = 6  # for a device that should be silent; longer than the interval of its checks
CONNECTED_SECONDS = 60
HEADER_BYTES = 52  # IPv4, and TCP with timestamps
CLOSING_SEGMENTS = 3  # after the relay's last look at a connection
SEGMENTS_OFFSET = 136  # of tcpi_segs_out and tcpi_segs_in, in Linux's struct tcp_info


class Relay:
    """Forwards connections to the server, and counts the bytes between itself and the device."""

    def __init__(self, url: str) -> None:
        self._server = urlsplit(url)
        self._bytes = 0
        self._open: set[socket.socket] = set()

    @property
    def total(self) -> int:
        return self._bytes + HEADER_BYTES * sum(map(count_segments, self._open))

    async def forward(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with writer.get_extra_info("socket").dup() as connection:  # outlives a reset, which closes the original
            self._open.add(connection)
            answers, requests = await asyncio.open_connection(self._server.hostname, self._server.port)
            await asyncio.gather(self._copy(reader, requests), self._copy(answers, writer))
            self._open.remove(connection)
            self._bytes += HEADER_BYTES * (count_segments(connection) + CLOSING_SEGMENTS)
        requests.close()
        writer.close()

    async def _copy(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError):
            while data := await reader.read(65536):
                self._bytes += len(data)
                writer.write(data)
        with contextlib.suppress(OSError):
            writer.write_eof()


def count_segments(connection: socket.socket) -> int:
    if sys.platform == "linux":
        info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 256)
        return int(sum(struct.unpack_from("II", info, SEGMENTS_OFFSET)))
    raise SystemExit("--idle-bytes needs Linux, because it reads the kernel's count of TCP segments")


async def measure_device(url: str, state: Path, options: Sequence[str], behavior: str) -> tuple[float, str]:
    """Returns the device's bytes per hour, and its last message. ``behavior`` is silent, retrying or connected."""
    relay = Relay(url)
    listener = await asyncio.start_server(relay.forward, "127.0.0.1", 0)
    address = f"{urlsplit(url).scheme}://127.0.0.1:{listener.sockets[0].getsockname()[1]}"
    device = await asyncio.create_subprocess_exec(
        *(sys.executable, "-P", __file__, "client", "--server", address, "--state", str(state), *options),
        *("--client", "echo:app", "--path", str(Path(__file__).parent)),
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
    )
    assert device.stdout is not None
    assert device.stderr is not None
    try:
        async with asyncio.timeout(300):
            while b" INFO " not in (line := await device.stderr.readline()) and b" ERROR " not in line:
                if not line or b" WARNING " in line:
                    break
            if behavior == "retrying":
                per_hour = await bytes_per_attempt(relay, device.stdout) * ATTEMPTS_PER_HOUR
            else:
                seconds, before = (CONNECTED_SECONDS, relay.total) if behavior == "connected" else (WATCH_SECONDS, 0)
                await asyncio.sleep(seconds)
                per_hour = (relay.total - before) * 3600 / seconds
        if device.returncode is not None or not line:
            raise SystemExit(f"the device in {state} has ended")
        return per_hour, line.decode().split(maxsplit=3)[-1].strip()
    finally:
        with contextlib.suppress(ProcessLookupError):
            device.terminate()
        await device.communicate()
        listener.close()


async def bytes_per_attempt(relay: Relay, lines: asyncio.StreamReader) -> float:
    totals = []
    for _ in range(ATTEMPTS + 1):
        await lines.readline()
        await asyncio.sleep(0.5)  # for the connection's last segments
        totals.append(relay.total)
    return (totals[-1] - totals[0]) / ATTEMPTS


async def measure(home: Path, url: str, authority: pki.Authority) -> None:
    """Prints a line for each reason not to train. The server runs the suspended job `bench` for the pool `phones`."""
    phones = pki.pool_id("umbel.local", "phones")
    authority.issue(home / "expired", phones, hours=0)
    authority.issue(home / "other-pool", pki.pool_id("umbel.local", "tablets"))
    stranger = pki.Authority.create(home / "other-ca").issue(home / "untrusted", phones)
    stranger.authorities.write_bytes((home / "fleet/ca.crt").read_bytes())
    Rest(home / "resting", NAME).begin(86_400)
    (home / "waiting for the next job").mkdir()
    (home / "waiting for the next job/jobs.json").write_text(json.dumps({"jobs": ["bench"], "current": None}))

    def options(tls: str = "fleet", name: str = NAME) -> list[str]:
        return ["--tls", str(home / tls), "--server-name", name]

    devices = {
        "ineligible": ("silent", [*options(), "--eligibility", '{"unmeteredInterfaces": ["none"]}']),
        "without data": ("silent", [*options(), "--data", str(home / "missing")]),
        "resting": ("silent", options()),
        "expired certificate": ("silent", options("expired")),
        "waiting for the next job": ("retrying", [*options(), "--jobs", "all"]),
        "not in the job's pool": ("retrying", [*options("other-pool"), "--jobs", "all"]),
        "old job name": ("retrying", options(name=pki.server_name("old", "default"))),
        "untrusted certificate": ("retrying", options("untrusted")),
        "connected, waiting for a task": ("connected", options()),
    }
    for name, (behavior, arguments) in devices.items():
        per_hour, message = await measure_device(url, home / name, arguments, behavior)
        print(f"{name}: {per_hour / 1000:.1f} kB an hour\n    {message}", flush=True)


def announce_pause(_: DeviceBackoff) -> float:
    print("attempt", flush=True)
    return 1.0


if __name__ == "__main__":
    with mock.patch.object(DeviceBackoff, "next", announce_pause):
        sys.exit(run(sys.argv[1:]))
