"""The time from `kubectl apply` to round 1 on the demo, compared with the demo of another release.

    make demo && make -C OTHER demo NAME=other
    python benchmarks/first_round.py OTHER [--repeat N]

OTHER is a checkout of that release. Each demo gets copies of its own training job, whose image its node already has.
The demos take turns, and the figures are medians. A time ends when the status has the result of round 1.
"""

import argparse
import json
import statistics
import subprocess
import time
from pathlib import Path

from against_release import ROOT

PATIENCE_SECONDS = 90


def kubectl(checkout: Path, *arguments: str, text: str = "") -> str:
    """Runs kubectl in the shell of that checkout's demo."""
    command = ["bash", "-c", '. runs/demo/env && exec kubectl "$@"', "kubectl", *arguments]
    return subprocess.check_output(command, cwd=checkout, input=text, text=True)


def measure(checkout: Path, name: str) -> float:
    job = json.loads(kubectl(checkout, "get", "federatedjob/demo-training", "--output=json"))
    copy = {"apiVersion": job["apiVersion"], "kind": job["kind"], "metadata": {"name": name}, "spec": job["spec"]}
    wait = ("wait", f"federatedjob/{name}", f"--timeout={PATIENCE_SECONDS}s")
    began = time.monotonic()
    kubectl(checkout, "create", "--filename=-", text=json.dumps(copy))
    try:
        kubectl(checkout, *wait, "--for=jsonpath={.status.history[0].round}")
        seconds = time.monotonic() - began
        kubectl(checkout, *wait, "--for=condition=Complete")
    finally:
        kubectl(checkout, "delete", f"federatedjob/{name}")
        kubectl(checkout, "delete", "pvc", f"--selector=umbel.dev/job={name}")
    return seconds


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("other", type=Path)
    parser.add_argument("--repeat", type=int, default=5)
    options = parser.parse_args()
    times: dict[Path, list[float]] = {options.other: [], ROOT: []}
    for number in range(options.repeat):
        for checkout, seconds in times.items():
            seconds.append(measure(checkout, f"first-round-{number}"))
    for checkout, seconds in times.items():
        print(f"{checkout}: {statistics.median(seconds):.1f} s ({min(seconds):.1f} to {max(seconds):.1f})")
    print(f"ratio: {statistics.median(times[ROOT]) / statistics.median(times[options.other]):.2f}")


if __name__ == "__main__":
    main()
