"""Many devices of a pool at one server: joining, waiting, and a round with some of them.

    python benchmarks/devices.py [--devices N] [--cohort N] [--kilobytes N] [--restart]
    python benchmarks/devices.py --devices 100000 --waiting 2000
    python benchmarks/devices.py --idle-bytes [--transport grpc]

The server is the shipped process. The devices are connections of hack/tools/devices, each with mutual TLS, a name of
its own and the requests of docs/reference/http.md. They send random updates. The output has the seconds until all
have joined, the server's memory and its share of a core while nothing happens, and the seconds of a round.

With ``--restart`` the server is then killed in the middle of a further round, and started again. The output says
whether that round was still committed, and when all devices were back. Both times count from the kill. No more rounds
follow it, because devices that need no time to train would keep the server busy.

With ``--waiting`` only that many devices stay connected, and the server paces the others. New devices arrive at 100 per
second, and rounds run meanwhile. The output has one line per minute, until every device has joined at least once.

With ``--idle-bytes`` the devices are real `umbel client` processes, one for each reason not to train. The output has
the bytes that each transfers in an hour; helpers/idle_devices.py describes the method.
"""

import argparse
import asyncio
import json
import os
import resource
import subprocess
import tempfile
import time
from collections import Counter
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import aiohttp
import numpy as np
import xxhash
from helpers import idle_devices
from helpers.processes import HELPERS, NAME, ROOT, start

from umbel.wire import frames, pki, tls

JOB = """
apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata: {{name: bench}}
spec:
  app: {{client: "echo:app", config: {{kilobytes: {kilobytes}, tensors: {tensors}}}}}
  rounds: {{total: 1000, updates: {cohort}, timeoutSeconds: 120, overSelection: 1}}
  evaluation: {{everyRounds: 0}}
  privacy: {{minCohort: 3, allowSmallCohort: true}}
  pool: {{name: phones, waiting: {waiting}}}
  server: {{transports: [{transport}]}}
  suspend: true
"""
SCHEMES = {"http": "https", "grpc": "grpcs"}
ROUNDS = 5  # measured rounds; the job has more, so that it does not end
IDLE_SECONDS = 30
DIAL_SECONDS = 20  # the devices' first connections are spread over this time
NEW_PER_SECOND = 100  # devices that connect for the first time, in a paced pool
WORK_SECONDS = 10  # the mean time for which a device of a paced pool pretends to train
PATIENCE = 300


class Pool:
    """The server of a job for a pool, with everything below ``home``."""

    def __init__(self, home: Path, options: argparse.Namespace) -> None:
        self._home = home
        self.authority = authority = pki.Authority.create(home / "ca")
        authority.issue(home / "tls", pki.server_id("umbel.local", "default", "bench"), [NAME], 24)
        self.fleet = authority.issue(home / "fleet", pki.pool_id("umbel.local", "phones"))
        self._operator = authority.issue(home / "operator", pki.operator_id("umbel.local"))
        (home / "job.yaml").write_text(JOB.format(**vars(options)))
        self._listen = f"{SCHEMES[options.transport]}://127.0.0.1:0"
        self.start()

    def start(self) -> None:
        home = self._home
        (home / "endpoints").unlink(missing_ok=True)
        arguments = [
            *("server", "--job", str(home / "job.yaml"), "--state", str(home / "state"), "--uid", "bench"),
            *("--listen", self._listen, "--admin", "127.0.0.1:0", "--http", "127.0.0.1:0", "--tls", str(home / "tls")),
            *("--operator", pki.operator_id("umbel.local"), "--endpoints", str(home / "endpoints")),
            *("--path", str(HELPERS)),
        ]
        self.process = start(arguments, home / "server.log")
        while not (home / "endpoints").exists():
            if self.process.poll() is not None:
                raise SystemExit((home / "server.log").read_text())
            time.sleep(0.05)
        self._endpoints = json.loads((home / "endpoints").read_text())
        self.url = self._listen = self._endpoints["federation"]

    def seconds_used(self) -> float:
        fields = Path(f"/proc/{self.process.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def megabytes(self) -> float:
        status = Path(f"/proc/{self.process.pid}/status").read_text()
        return int(status.partition("VmRSS:")[2].split()[0]) / 1024

    async def ask(self, method: str, path: str) -> str:
        """Sends a request with the operator's identity."""
        context = tls.client_context(self._operator)
        async with aiohttp.ClientSession() as http:
            url = f"{self._endpoints['admin']}/{path}"
            async with http.request(method, url, ssl=context, server_hostname=NAME) as answer:
                answer.raise_for_status()
                return await answer.text()

    async def until_connected(self, devices: int) -> None:
        async with asyncio.timeout(PATIENCE):
            while json.loads(await self.ask("GET", "status"))["connected"] < devices:  # noqa: ASYNC110 - a process
                await asyncio.sleep(0.5)

    async def record_of(self, number: int) -> dict[str, Any] | None:
        """Waits until a round is committed; None if it is not in time, or the server has ended."""
        deadline = time.monotonic() + PATIENCE
        while self.process.poll() is None and time.monotonic() < deadline:
            for record in self.rounds():
                if (record["round"], record["outcome"]) == (number, "Committed"):
                    return record
            await asyncio.sleep(0.1)
        return None

    def rounds(self) -> list[dict[str, Any]]:
        path = self._home / "state/history.jsonl"
        return [json.loads(line) for line in path.read_text().split("\n")[:-1]] if path.exists() else []


async def start_devices(pool: Pool, home: Path, options: argparse.Namespace) -> asyncio.subprocess.Process:
    """Starts the devices, which print a line when each of them has joined."""
    paced = options.waiting < options.devices
    spread, work = (options.devices / NEW_PER_SECOND, WORK_SECONDS) if paced else (DIAL_SECONDS, 0)
    update = np.random.default_rng(0).standard_normal(options.kilobytes * 250, np.float32).tobytes()
    (home / "update").write_bytes(update + xxhash.xxh3_128(update).digest() + frames.PADDING)
    return await asyncio.create_subprocess_exec(
        options.program,
        *("-address", urlsplit(pool.url).netloc, "-name", NAME, "-tls", str(pool.fleet.certificate.parent)),
        *("-devices", str(options.devices), "-spread", f"{spread}s", "-work", f"{work}s"),
        *("-update", str(home / "update"), "-length", str(len(update))),
        stdout=subprocess.PIPE,
    )


async def all_joined(devices: asyncio.subprocess.Process, began: float) -> float:
    assert devices.stdout is not None
    async with asyncio.timeout(PATIENCE):
        if await devices.stdout.readline() != b"joined\n":
            raise SystemExit("the devices have ended")
    return time.monotonic() - began


async def kill_in_a_round(pool: Pool, devices: int, after: float) -> None:
    """``after``: seconds of the open round that pass first, so that transfers are under way."""
    await asyncio.sleep(after)
    pool.process.kill()
    pool.process.wait()
    killed, number = time.monotonic(), pool.rounds()[-1]["round"] + 1
    print(f"killed in round {number}", flush=True)
    pool.start()
    await pool.ask("POST", "resume")  # the manifest says suspend
    if (record := await pool.record_of(number)) is None:
        raise SystemExit(f"round {number} still committed: no")
    if record["attempt"] == 1:  # a round that was open is attempted again
        print(f"round {number} was not open at the kill; try again, or with a larger --cohort", flush=True)
    else:
        how = f"attempt {record['attempt']}, {record['full']} updates, after {time.monotonic() - killed:.1f} s"
        print(f"round {number} still committed: yes, {how}", flush=True)
    await pool.ask("POST", "suspend")
    await pool.until_connected(devices)
    print(f"restarted, all back: {time.monotonic() - killed:.1f} s", flush=True)


async def watch_pacing(pool: Pool, devices: asyncio.subprocess.Process, count: int) -> None:
    """Lets rounds run, and prints the server's load once a minute until all ``count`` devices have joined."""
    assert devices.stdout is not None
    await pool.ask("POST", "resume")
    began, joined = time.monotonic(), asyncio.ensure_future(devices.stdout.readline())
    while not joined.done() and time.monotonic() - began < count / NEW_PER_SECOND + PATIENCE:
        await asyncio.wait([joined], timeout=60)
        connected = json.loads(await pool.ask("GET", "status"))["connected"]
        outcomes = dict(Counter(record["outcome"] for record in pool.rounds()))
        load = f"{pool.seconds_used():.0f} s of CPU, {pool.megabytes():.0f} MiB, {connected} connected"
        print(f"after {time.monotonic() - began:.0f} s: {load}, rounds: {outcomes}", flush=True)
    if not joined.done() or joined.result() != b"joined\n":
        raise SystemExit("not all devices have joined: the run failed")
    print(f"each of {count} devices has joined", flush=True)


async def measure(options: argparse.Namespace, home: Path) -> None:
    pool = Pool(home, options)
    empty, began = pool.megabytes(), time.monotonic()
    devices = await start_devices(pool, home, options)
    try:
        if options.waiting < options.devices:
            return await watch_pacing(pool, devices, options.devices)
        joined = await all_joined(devices, began)
        used = pool.seconds_used()
        print(f"{options.devices} devices joined: {joined:.1f} s, {used:.1f} s of CPU", flush=True)
        print(f"memory: {pool.megabytes():.0f} MiB, {empty:.0f} without devices", flush=True)
        await asyncio.sleep(IDLE_SECONDS)
        print(f"idle: {100 * (pool.seconds_used() - used) / IDLE_SECONDS:.1f} % of a core", flush=True)
        await pool.ask("POST", "resume")
        last = await pool.record_of(ROUNDS)
        for record in pool.rounds():
            parts = {name: round(seconds, 2) for name, seconds in record["seconds"].items()}
            print(f"round {record['round']}: {record['full']} updates, {parts}", flush=True)
        if last is None:
            raise SystemExit(f"round {ROUNDS} was not committed: the run failed")
        if options.restart:
            await kill_in_a_round(pool, options.devices, last["seconds"]["train"] / 2)
    finally:
        if devices.returncode is None:
            devices.kill()
        await devices.wait()
        pool.process.kill()
        pool.process.wait()


async def measure_idle_bytes(options: argparse.Namespace, home: Path) -> None:
    pool = Pool(home, options)
    try:
        await idle_devices.measure(home, pool.url, pool.authority)
    finally:
        pool.process.kill()
        pool.process.wait()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--devices", type=int, default=10_000)
    parser.add_argument("--cohort", type=int, default=1000)
    parser.add_argument("--kilobytes", type=int, default=100)
    parser.add_argument("--restart", action="store_true", help="kill the server during a round, and start it again")
    parser.add_argument("--waiting", type=int, help="devices that may stay connected; default: all")
    parser.add_argument("--idle-bytes", action="store_true", help="measure the traffic of devices that do not train")
    parser.add_argument("--transport", choices=SCHEMES, default="http", help="with --idle-bytes; default: http")
    options = parser.parse_args()
    if options.transport != "http" and not options.idle_bytes:
        parser.error("--transport needs --idle-bytes, since the load generator only speaks HTTP")
    options.waiting = options.waiting or options.devices
    options.tensors = 200 if options.idle_bytes else 1  # Welcome lists every tensor
    if options.idle_bytes:
        with tempfile.TemporaryDirectory() as home:
            return asyncio.run(measure_idle_bytes(options, Path(home)))
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    built = subprocess.run([ROOT / "hack/tools/build", "devices"], check=True, stdout=subprocess.PIPE, text=True)
    options.program = Path(built.stdout.strip()) / "devices"
    with tempfile.TemporaryDirectory() as home:
        asyncio.run(measure(options, Path(home)))


if __name__ == "__main__":
    main()
