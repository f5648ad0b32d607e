"""What ``send_frozen=False`` saves, against a job that has only the trained weights and the buffers.

    python benchmarks/frozen.py [--megabytes N]

A script trains a head in two real silos. Memory is the sampled peak of all of a party's processes. It leaves out the
server's start, which runs the script up to its loop. The aim is at most 1.1 times the head's bytes and server memory.
"""

import argparse
import tempfile
from pathlib import Path

from helpers.parties import run
from helpers.processes import Work

from umbel.report import records


def measure(megabytes: int, mode: str) -> str:
    """Returns the cells of one row of the table."""
    rounds = 6 if mode == "sent" and megabytes else 40  # short rounds have to last for several samples
    spec = {"app": {"script": "linear_probe.py", "args": [str(megabytes), mode]}, "evaluation": {}}
    with tempfile.TemporaryDirectory(prefix="umbel-bench-") as folder:
        samples = run(Path(folder), Work(megabytes, rounds=rounds, spec=spec))
        second = records.read(Path(folder, "state/history.jsonl"))[1]
    memory = " | ".join(f"{nbytes >> 20:,}" for nbytes in (samples.server, samples.silo))
    return f"{second.bytes_up + second.bytes_down:,} | {memory} | {samples.seconds()[1]:.2f}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--megabytes", type=int, default=100, help="of the backbone")
    megabytes = parser.parse_args().megabytes
    print("| job | bytes of a round | server MiB | silo MiB | CPU s of a round |")
    print("|---" * 5 + "|")
    print(f"| only the head | {measure(0, 'sent')} |", flush=True)
    print(f"| backbone, `send_frozen=False` | {measure(megabytes, 'local')} |", flush=True)
    print(f"| backbone, by default | {measure(megabytes, 'sent')} |")


if __name__ == "__main__":
    main()
