"""Seconds of a round with silos in containers, against the same with plain processes.

    python benchmarks/containers.py IMAGE [--program podman] [--megabytes 100] [--silos 4] [--rounds 8] [--pairs 3]

IMAGE is Umbel's client image. The workload is that of `rounds.py`, and the two kinds of silo take turns. ``CPU s`` is
of all processes of a round without containers, and ``relays`` what the containers' runners add to that.
"""

import argparse
import os
import statistics
import subprocess
import tempfile
import time
from pathlib import Path

import psutil
from helpers import parties
from helpers.processes import HELPERS, NAME, ONE_THREAD, Server, Work

from umbel.wire import address
from umbel_operator.agent.backends.container import runner
from umbel_operator.agent.backends.container.spec import RELAY, SPEC, ContainerSpec, Mount, Route


def start_container(server: Server, silo: str, program: str, image: str) -> subprocess.Popen[bytes]:
    folder = server.enroll(silo)
    options = (f"--server=grpcs://{RELAY}", f"--server-name={NAME}", "--tls=/tls", "--state=/state", "--path=/code")
    spec = ContainerSpec(
        program,
        image,
        ("umbel", "client", *options, "--client=echo:app"),
        ONE_THREAD,
        mounts=(
            Mount(str(folder / "tls"), "/tls"),
            Mount(str(HELPERS.absolute()), "/code"),
            *(Mount(str(folder / name), f"/{name}", read_only=False) for name in ("state", "tmp")),
        ),
        route=Route(*address.split(server.url().partition("://")[2]), NAME),
    )
    (folder / SPEC).write_text(spec.text())
    with (folder / "client.log").open("wb") as log:
        return subprocess.Popen(runner.command(folder), stdout=log, stderr=log)


def measure(options: argparse.Namespace, *, contained: bool) -> tuple[float, float]:
    """Returns the seconds of a round, and its CPU seconds: with containers, only those of the runners."""
    silos = [f"s{number}" for number in range(options.silos)]
    with tempfile.TemporaryDirectory(prefix="umbel-bench-") as folder:
        home = Path(folder)
        server = Server(home, silos, Work(options.megabytes, options.rounds))
        if contained:
            clients = [start_container(server, silo, options.program, options.image) for silo in silos]
        else:
            clients = [server.client(silo, server.url()) for silo in silos]

        def cpu_after(rounds: int) -> float:
            history = home / "state/history.jsonl"
            while not history.exists() or history.read_text().count("\n") < rounds:
                if any(client.poll() for client in clients):
                    raise SystemExit((home / silos[0] / "client.log").read_text())
                time.sleep(0.05)
            if contained:
                return sum(sum(psutil.Process(client.pid).cpu_times()[:2]) for client in clients)
            return sum(parties.cpu_seconds(process.pid) for process in (server.process, *clients))

        try:
            first = cpu_after(1)
            cpu = (cpu_after(options.rounds - 1) - first) / (options.rounds - 2)
            server.process.wait()
        finally:
            for process in (server.process, *clients):
                process.terminate()
                process.wait()
        return statistics.median(one["seconds"]["train"] + one["seconds"]["close"] for one in server.history()[1:]), cpu


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("image")
    parser.add_argument("--program", default="podman")
    for name, default in (("--megabytes", 100), ("--silos", 4), ("--rounds", 8), ("--pairs", 3)):
        parser.add_argument(name, type=int, default=default)
    options = parser.parse_args()
    print(f"{options.silos} x {options.megabytes} MB, {os.cpu_count()} processors")
    print(f"{'process s':>10} {'container s':>12} {'ratio':>6} {'CPU s':>7} {'relays':>7}")
    for _ in range(options.pairs):
        plain, cpu = measure(options, contained=False)
        contained, relays = measure(options, contained=True)
        print(f"{plain:10.2f} {contained:12.2f} {contained / plain:6.2f} {cpu:7.2f} {relays:7.2f}", flush=True)


if __name__ == "__main__":
    main()
