"""Seconds, memory and CPU of a round, against a raw loopback copy of the same bytes in the same run.

    python benchmarks/rounds.py [--rounds N] [--only CLIENTSxMB] [--plain | --tls | --http]

Server and clients are the shipped processes with an echo workload (every client adds 1 to every value). ``s/round`` is
the median of the rounds after the first, from the opening to the new model at the server; ``checkpoint`` (SHA-256,
write, fsync) stands beside it. ``raw`` is the time for the same bytes down and up between the same number of
processes over plain sockets. ``RSS`` is the server's peak, ``CPU s`` is that of the whole job: all rounds
and all processes, with their start.
"""

import argparse
import os
import socket
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from helpers.processes import Server, Work


@dataclass(frozen=True)
class Case:
    clients: int
    megabytes: int
    tensors: int = 10


SCHEMES = {"plain": "grpc", "mTLS": "grpcs", "HTTPS": "https"}
CASES = (Case(2, 1), Case(4, 10), Case(4, 100), Case(4, 100, 320), Case(20, 1))


@dataclass(frozen=True)
class Figures:
    seconds: float
    checkpoint: float
    raw: float
    rss: float  # MiB
    cpu: float  # seconds of the whole job


def measure(case: Case, rounds: int, wire: str) -> Figures:
    with tempfile.TemporaryDirectory(prefix="umbel-bench-") as folder:
        home = Path(folder)
        silos = [f"s{i}" for i in range(case.clients)]
        server = Server(home, silos, Work(case.megabytes, rounds, case.tensors), SCHEMES[wire])
        url = server.url()
        clients = [server.client(silo, url) for silo in silos]
        usages = [os.wait4(p.pid, 0)[2] for p in (server.process, *clients)]
        records = server.history()
    if len(records) != rounds:
        raise SystemExit(f"{len(records)} of {rounds} rounds: the run failed")
    later = [r["seconds"] for r in records[1:]]
    cpu = sum(u.ru_utime + u.ru_stime for u in usages)
    # In a process of its own, because Linux would count this process's peak memory as that of the next server.
    with ProcessPoolExecutor(1) as other:
        raw = other.submit(raw_copy, case.clients, case.megabytes * 1_000_000).result()
    return Figures(
        statistics.median(s["train"] + s["close"] for s in later),
        statistics.median(s["checkpoint"] for s in later),
        raw,
        usages[0].ru_maxrss / 1024,
        cpu,
    )


ECHO_RAW = """
import socket, sys
size = int(sys.argv[2]); data = bytearray(size); view = memoryview(data)
with socket.create_connection(("127.0.0.1", int(sys.argv[1]))) as s:
    for _ in range(3):
        got = 0
        while got < size:
            got += s.recv_into(view[got:], size - got)
        s.sendall(data)
"""


def raw_copy(clients: int, size: int) -> float:
    """Median seconds for ``size`` bytes to every client and back, over plain sockets, all at once."""
    model = bytearray(size)
    listening = socket.create_server(("127.0.0.1", 0), backlog=clients)
    port = str(listening.getsockname()[1])
    children = [subprocess.Popen([sys.executable, "-c", ECHO_RAW, port, str(size)]) for _ in range(clients)]
    peers = [listening.accept()[0] for _ in range(clients)]
    slots = threading.Semaphore(2)

    def exchange(peer: socket.socket) -> None:
        peer.sendall(model)
        with slots:
            buffer = memoryview(slot_buffers.pop())
            got = 0
            while got < size:
                got += peer.recv_into(buffer[got:], size - got)
            slot_buffers.append(buffer.obj)  # type: ignore[arg-type]

    slot_buffers = [bytearray(size), bytearray(size)]
    times = []
    for _ in range(3):
        began = time.perf_counter()
        threads = [threading.Thread(target=exchange, args=(peer,)) for peer in peers]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        times.append(time.perf_counter() - began)
    for child in children:
        child.wait()
    for peer in peers:
        peer.close()
    listening.close()
    return statistics.median(times[1:])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=6)
    parser.add_argument("--only", help="one case, as in 4x100 or 4x100x320 (tensors)")
    which = parser.add_mutually_exclusive_group()
    which.add_argument("--plain", action="store_true", help="plain text only")
    which.add_argument("--tls", action="store_true", help="mutual TLS only")
    which.add_argument("--http", action="store_true", help="mutual TLS only, over gRPC and over HTTP")
    options = parser.parse_args()
    cases: tuple[Case, ...] = CASES
    if options.only:
        cases = (Case(*(int(n) for n in options.only.split("x"))),)
    wires = ["plain"] if options.plain else ["mTLS"] if options.tls else ["plain", "mTLS"]
    if options.http:
        wires = ["mTLS", "HTTPS"]
    print("| clients × MB (tensors) | wire | s/round | × raw | checkpoint s | raw s | server RSS MiB | CPU s, job |")
    print("|---|---|---|---|---|---|---|---|")
    seconds = {}
    for case in cases:
        for wire in wires:
            f = measure(case, options.rounds, wire)
            seconds[case, wire] = f.seconds
            print(
                f"| {case.clients} × {case.megabytes} ({case.tensors}) | {wire} "
                f"| {f.seconds:.3f} | {f.seconds / f.raw:.1f} | {f.checkpoint:.3f} | {f.raw:.3f} "
                f"| {f.rss:.0f} | {f.cpu:.2f} |",
                flush=True,
            )
    for case in cases if options.http else ():
        ratio = seconds[case, "HTTPS"] / seconds[case, "mTLS"]
        print(f"\n{case.clients} × {case.megabytes} MB ({case.tensors}): HTTP takes {ratio:.2f} × the time of gRPC")


if __name__ == "__main__":
    main()
