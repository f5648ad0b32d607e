"""DiLoCo on distilgpt2 over slow links, with 4-bit differences and without.

    python benchmarks/slow_links.py [--rounds N] [--steps N] [--mbit N] [--model NAME] [--compression NAME ...]

Two silos are real processes, each behind a relay with this rate. The bytes are those of one silo in the last round but
one, down and up, and in brackets divided by those of bfloat16. A silo is idle while its `train` does not run. Choose
``--mbit`` so that the job to compare with is idle for half of its time. The first run downloads the model.
"""

import argparse
import asyncio
from typing import Any

from helpers.processes import Work
from lines import Line, run

SILOS = 2


def job(options: argparse.Namespace, compression: str) -> list[dict[str, Any]]:
    spec = {
        "app": {"client": "fine_tuning:app", "config": {"model": options.model, "steps": options.steps}},
        "evaluation": {"everyRounds": options.rounds, "timeoutSeconds": 3600},
        "metrics": [{"name": "seconds", "mean": True}],
    }
    work = Work(0, options.rounds, timeout=3600, compression=compression, strategy="{name: DiLoCo}", spec=spec)
    records = asyncio.run(run([Line(options.mbit, 20)] * SILOS, work))
    if [record["full"] for record in records] != [SILOS] * options.rounds:
        raise SystemExit(f"with {compression}, not all updates have arrived: the run failed")
    return records


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=10, help="at least 3")
    parser.add_argument("--steps", type=int, default=8)
    parser.add_argument("--mbit", type=float, default=200)
    parser.add_argument("--model", default="distilbert/distilgpt2")
    parser.add_argument("--compression", nargs="+", default=["None", "Int4"])
    options, first = parser.parse_args(), 0.0
    print("| compression | MB of a round | idle | held-out loss |\n|---|---|---|---|")
    for compression in options.compression:
        *_, record, last = job(options, compression)
        sent, of_bfloat16 = record["bytesDown"] + record["bytesUp"], record["bytesUp"] + record.get("bytesSaved", 0)
        idle, loss = 1 - record["train"]["seconds"] / (last["started"] - record["started"]), last["evaluate"]["loss"]
        first = first or loss
        size = f"{sent / SILOS / 1e6:.0f} ({sent / of_bfloat16:.3f} ×)"
        print(f"| {compression} | {size} | {idle:.0%} | {loss:#.3g} ({loss / first:.2f} ×) |", flush=True)


if __name__ == "__main__":
    main()
