"""Seconds of a round over slow, long and broken lines, and how near that is to what the line allows.

    python benchmarks/lines.py [--only LINE] [--megabytes N] [--compression NAME] [--crowds | --alone | --int8]

Server and clients are the shipped processes with an echo workload. Each silo has a line of its own: a relay on loopback
with a rate, a round trip, and a break of all its connections every so many seconds. The first table has one silo at a
time, and the seconds of its second round; in the first it connects. In brackets they are divided by size ÷ rate, down
and up. The second has many silos at once: how many updates were whole at the deadline. ``--int8`` instead
compares rounds of four silos with 100 MB at 100 Mbit/s, with model and updates as Int8 and as they are.
"""

import argparse
import asyncio
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass
from importlib import import_module
from pathlib import Path
from typing import Any

from helpers.processes import ROOT, Server, Work

sys.path.append(str(ROOT / "tests"))
SIZES = (1, 10, 100)
LONGEST = 100.0  # cases whose round would take more seconds than this are skipped
FAST = 20.0  # Mbit/s; a line at least this fast needs the whole machine
ROUNDS = 2


@dataclass(frozen=True)
class Line:
    """``trip``: milliseconds there and back; ``drops``: seconds between breaks, 0 for none."""

    mbit: float
    trip: int
    drops: int = 0

    def __str__(self) -> str:
        drops = f", drops every {self.drops} s" if self.drops else ""
        return f"{self.mbit:g} Mbit/s, {self.trip} ms{drops}"

    def seconds(self, megabytes: int) -> float:
        """Returns the time to download and upload a model of this size."""
        return 2 * megabytes * 8 / self.mbit


@dataclass(frozen=True)
class Crowd:
    """A case with many silos, and a deadline that each of their updates can meet."""

    lines: tuple[Line, ...]
    megabytes: int
    timeout: int

    def __str__(self) -> str:
        kinds = [f"{self.lines.count(line)} × {line}" for line in dict.fromkeys(self.lines)]
        return "; ".join(kinds)


LINES = (
    Line(0.5, 600),
    Line(2, 100),
    Line(2, 100, drops=60),
    Line(10, 40),
    Line(50, 300),
    Line(100, 20),
    Line(100, 600),
)
CROWDS = (
    Crowd((Line(2, 600), Line(4, 200), *[Line(10, 100)] * 4, Line(10, 40, drops=60), *[Line(50, 40)] * 3), 5, 60),
    Crowd((Line(50, 100),) * 10, 40, 60),
)


async def run(lines: Sequence[Line], work: Work) -> list[dict[str, Any]]:
    """Runs a job whose silos have these lines, and returns its round records."""
    relay = import_module("wire.lines")  # from tests/, which is not type-checked with the benchmarks
    silos = [f"s{i}" for i in range(len(lines))]
    with tempfile.TemporaryDirectory(prefix="umbel-bench-") as folder:
        server = Server(Path(folder), silos, work)
        scheme, _, address = (await asyncio.to_thread(server.url)).rpartition("/")
        async with AsyncExitStack() as stack:
            clients = []
            for silo, line in zip(silos, lines, strict=True):
                shape = relay.Shape(line.mbit, line.trip / 2000, drops_every=line.drops)
                through = await stack.enter_async_context(relay.Shaped(address, shape).listening())
                clients.append(server.client(silo, f"{scheme}/{through}"))
            await asyncio.to_thread(ended, server.process, clients)
        return server.history()


def ended(server: subprocess.Popen[bytes], clients: Sequence[subprocess.Popen[bytes]]) -> None:
    """Waits for the server, then stops the clients. One that was too slow for the final model would redial for ever."""
    server.wait()
    for client in clients:
        client.terminate()
        client.wait()


async def alone(line: Line, megabytes: int, compression: str) -> str:
    """Measures one cell of the first table."""
    if line.seconds(megabytes) > LONGEST:
        return "–"
    records = await run([line], Work(megabytes, ROUNDS, compression=compression))
    if len(records) != ROUNDS:
        return "lost"
    seconds = records[-1]["seconds"]["train"] + records[-1]["seconds"]["close"]
    return f"{seconds:.2f} ({seconds / line.seconds(megabytes):.2f})"


async def table(lines: Sequence[Line], sizes: Sequence[int], compression: str) -> None:
    """Slow lines are measured side by side, fast ones one after the other."""
    cases = [(line, size) for line in lines for size in sizes]
    slow = {case: asyncio.create_task(alone(*case, compression)) for case in cases if case[0].mbit < FAST}
    cells = {case: await alone(*case, compression) for case in cases if case not in slow}
    cells |= {case: await task for case, task in slow.items()}
    print(f"| line | {' | '.join(f'{size} MB' for size in sizes)} |\n|---|{'---|' * len(sizes)}")
    for line in lines:
        print(f"| {line} | {' | '.join(cells[line, size] for size in sizes)} |")


async def crowds() -> None:
    print("\n| silos | MB | deadline s | updates in time |\n|---|---|---|---|")
    for crowd in CROWDS:
        (record,) = await run(crowd.lines, Work(crowd.megabytes, 1, timeout=crowd.timeout))
        whole = f"{record['full']} of {len(crowd.lines)}"
        print(f"| {crowd} | {crowd.megabytes} | {crowd.timeout} | {whole} |", flush=True)


async def int8_against_none(megabytes: int) -> None:
    lines, seconds = [Line(100, 20)] * 4, {}
    print(f"\n| {len(lines)} × {megabytes} MB, each {lines[0]} | s/round | MB up | × faster |\n|---|---|---|---|")
    for compression in ("None", "Int8"):
        records = await run(lines, Work(megabytes, ROUNDS, compression=compression))
        if [record["full"] for record in records] != [len(lines)] * ROUNDS:
            raise SystemExit(f"with {compression}, not all updates have arrived: the run failed")
        took = seconds[compression] = records[-1]["seconds"]["train"] + records[-1]["seconds"]["close"]
        sent = records[-1]["bytesUp"] / 1e6
        print(f"| {compression} | {took:.2f} | {sent:.1f} | {seconds['None'] / took:.2f} |", flush=True)


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", help="lines whose name has this in it, as in '50 Mbit/s'", default="")
    parser.add_argument("--megabytes", type=int, action="append", help="another size of the model")
    parser.add_argument(
        "--compression", choices=("None", "BFloat16", "Int8"), default="None", help="of models and updates"
    )
    which = parser.add_mutually_exclusive_group()
    which.add_argument("--alone", action="store_true", help="one silo at a time only")
    which.add_argument("--crowds", action="store_true", help="many silos only")
    which.add_argument("--int8", action="store_true", help="Int8 against None, with four silos")
    options = parser.parse_args()
    if options.int8:
        for megabytes in options.megabytes or [100]:
            await int8_against_none(megabytes)
        return
    if not options.crowds:
        await table(
            [line for line in LINES if options.only in str(line)], options.megabytes or SIZES, options.compression
        )
    if not options.alone:
        await crowds()


if __name__ == "__main__":
    asyncio.run(main())
