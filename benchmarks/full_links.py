"""Seconds of a round in which each silo has a link of its own, against what one link needs for its bytes.

    python benchmarks/full_links.py [--silos N] [--megabytes N] [--mbit N] [--limit QUANTITY] [--compression NAME ...]
    python benchmarks/full_links.py --silos 2 --mbit 1000 --compression None Int4    # whether Int4 pays on a fast link

The model is bfloat16, and nobody trains. ``--limit`` is the server's memory limit in the manifest; with "" it has none,
and receives two updates at a time. If the machine's cores cannot fill the links, lower megabytes and Mbit/s together.
A round lasts from its opening to that of the next, so it includes the checkpoint. The last such round is measured.
"""

import argparse
import asyncio

from helpers.drifting import app_section
from helpers.processes import Work
from lines import Line, run


def measure_round(options: argparse.Namespace, compression: str) -> tuple[float, float]:
    """Returns the seconds of a round, and those that its bytes need on one link."""
    spec = app_section(options.megabytes)
    if options.limit:
        spec["server"] = {"resources": {"limits": {"memory": options.limit}}}
    rounds = 6 if compression == "Int4" else 3  # the fused loops are compiled beside the first ones
    work = Work(0, rounds, timeout=3600, compression=compression, spec=spec)
    records = asyncio.run(run([Line(options.mbit, 20)] * options.silos, work))
    if [record["full"] for record in records] != [options.silos] * rounds:
        raise SystemExit(f"with {compression}, not all updates have arrived: the run failed")
    *_, record, last = records
    bits_on_a_link = 8 * (record["bytesDown"] + record["bytesUp"]) / options.silos
    return last["started"] - record["started"], bits_on_a_link / (options.mbit * 1e6)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--silos", type=int, default=8)
    parser.add_argument("--megabytes", type=int, default=100)
    parser.add_argument("--mbit", type=float, default=100)
    parser.add_argument("--limit", default="4Gi")
    parser.add_argument("--compression", nargs="+", default=["None"])
    options = parser.parse_args()
    print("| compression | s/round | s on a link | ratio (aim without compression: 1.2) |\n|---|---|---|---|")
    for compression in options.compression:
        seconds, minimum = measure_round(options, compression)
        print(f"| {compression} | {seconds:.1f} | {minimum:.1f} | {seconds / minimum:.2f} |", flush=True)


if __name__ == "__main__":
    main()
