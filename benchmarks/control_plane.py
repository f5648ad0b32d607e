"""Measures the API calls that the hub's operator makes per job, and its CPU and memory use with many idle jobs.

    python benchmarks/control_plane.py [--jobs N] [--silos N] [--rest SECONDS]

The shipped operator runs with its shipped role against a real API server that has controllers but no node. The agents
are simulated: each FederatedClient gets a certificate request and a Ready condition.

``made`` is the time from applying the jobs until all their clients have certificates. ``CPU s`` is the operator's CPU
time from applying the jobs until it stops writing. Calls are counted in the API server's audit log. Unlike the times,
these counts can be used to judge a change even on a busy machine.

At the end a second operator is started, and the first one is killed. The takeover lasts until the second is ready.
"""

import argparse
import asyncio
import json
import statistics
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import IO, Any

import psutil
from helpers import aims

from umbel.wire.pki import new_request
from umbel_operator.hub.planning.requeue_intervals import READ_SECONDS
from umbel_operator.kube import FEDERATED_CLIENT, Kube

ROOT = Path(__file__).parents[1]
sys.path.append(str(ROOT / "hack/cluster"))
UMBEL = ROOT / ".venv/bin/umbel"
OPERATOR = "system:serviceaccount:umbel-system:umbel-operator"
WRITES = {"create", "update", "patch", "delete"}
MIB = 1 << 20
QUIET_SECONDS = 5.0


def main() -> None:
    options = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else None)
    options.add_argument("--jobs", type=int, default=1000)
    options.add_argument("--silos", type=int, default=20)
    options.add_argument(
        "--rest", type=float, default=READ_SECONDS, help="seconds to look at an operator with nothing to do"
    )
    chosen = options.parse_args()
    from umbel_cluster.api import serving

    with tempfile.TemporaryDirectory(prefix="umbel-bench-") as folder, serving(Path(folder)) as api:
        measure(api, Path(folder), chosen.jobs, chosen.silos, chosen.rest)


def measure(api: Any, folder: Path, jobs: int, silos: int, rest: float) -> None:
    names = [f"silo-{number}" for number in range(silos)]
    prepare(api, names)
    process = start_operator(api, folder / "operator.log")
    operator = psutil.Process(process.pid)
    try:
        until(lambda: "ready" in (folder / "operator.log").read_text(), 120)
        idle = operator.memory_info().rss / MIB
        with (folder / "audit.log").open() as log:
            calls = Calls(log)
            time.sleep(QUIET_SECONDS)  # the operator's discovery and first lists belong to no job
            calls.take()
            cpu, began = seconds(operator), time.monotonic()
            for page in batches([job(number, names) for number in range(jobs)], 100):
                apply(api, page)
            asyncio.run(certify(api, jobs * silos))
            made = time.monotonic() - began
            start = Counter[str]()
            while writes(found := calls.take()):
                start += found
                time.sleep(QUIET_SECONDS)
            start += found
            busy = seconds(operator) - cpu
            look_at_rest(operator, calls, rest, f"{jobs} x {silos}", jobs, (made, busy, idle), start)
        aims.report("seconds until a second operator takes over", measure_takeover(api, folder, process), at_most=30)
    finally:
        process.terminate()
        process.wait(60)


def start_operator(api: Any, log: Path) -> subprocess.Popen[bytes]:
    config = api.kubeconfig_for("umbel-system", "umbel-operator")
    with log.open("wb") as errors:
        return subprocess.Popen([UMBEL, "hub", "run", "--kubeconfig", config, "--http", "127.0.0.1:0"], stderr=errors)


def measure_takeover(api: Any, folder: Path, first: subprocess.Popen[bytes]) -> float:
    """Returns the seconds from the first operator's kill until a waiting one is ready."""
    log = folder / "second.log"
    second = start_operator(api, log)
    try:
        until(lambda: "waiting for the operator's Lease" in log.read_text(), 120)
        # The killed process is not reaped yet, so the second one cannot see that it has ended, as in another pod.
        first.kill()
        killed = time.monotonic()
        until(lambda: '"ready"' in log.read_text(), 300)
        return time.monotonic() - killed
    finally:
        second.terminate()
        second.wait(60)


def look_at_rest(
    operator: psutil.Process,
    calls: Calls,
    rest: float,
    size: str,
    jobs: int,
    before: tuple[float, float, float],
    start: Counter[str],
) -> None:
    """``before``: seconds until all was made, CPU seconds until then, RSS in MiB without a job."""
    made, busy, idle = before
    cpu, memory = seconds(operator), []
    end = time.monotonic() + rest
    while time.monotonic() < end:
        memory.append(operator.memory_info().rss / MIB)
        time.sleep(1)
    used, at_rest = seconds(operator) - cpu, calls.take()
    print(
        "| jobs x silos | made s | CPU s | reads, writes a job | RSS MiB idle / at rest | CPU s a minute at rest |",
        end="",
    )
    print(f" reads, writes in {rest:.0f} s |")
    print("|---|---|---|---|---|---|---|")
    figures = f"{made:.0f} | {busy:.1f} | {split(start, jobs)} | {idle:.0f} / {statistics.median(memory):.0f}"
    print(f"| {size} | {figures} | {60 * used / rest:.2f} | {split(at_rest, 1)} |")
    print("\n".join(f"    {what}: {count / jobs:.2f} a job" for what, count in sorted(start.items())))
    print("\n".join(f"    at rest {what}: {count}" for what, count in sorted(at_rest.items())))


def split(calls: Counter[str], jobs: int) -> str:
    """Formats the reads and writes per job."""
    return f"{(calls.total() - writes(calls)) / jobs:.1f}, {writes(calls) / jobs:.1f}"


def writes(calls: Counter[str]) -> int:
    return sum(count for what, count in calls.items() if what.split()[0] in WRITES)


def seconds(process: psutil.Process) -> float:
    used = process.cpu_times()
    return float(used.user + used.system)


class Calls:
    """Counts the operator's API calls by verb and resource. Calls for its own heartbeat and the Silos' are left out,
    because it makes them without jobs too.
    """

    def __init__(self, audit: IO[str]) -> None:
        self._audit = audit
        self._rest = ""

    def take(self) -> Counter[str]:
        """Returns the calls since the last `take`."""
        found = Counter[str]()
        while text := self._audit.read(MIB):
            *lines, self._rest = (self._rest + text).split("\n")
            found.update(filter(None, map(self._call, lines)))
        return found

    @staticmethod
    def _call(line: str) -> str | None:
        if OPERATOR not in line:
            return None
        event = json.loads(line)
        what = event.get("objectRef") or {}
        resource = "/".join(filter(None, (what.get("resource"), what.get("subresource"))))
        own = resource in ("leases", "silos", "silos/status") or what.get("name") == "umbel-ca"
        if event["user"].get("username") != OPERATOR or own or event["verb"] == "watch":
            return None
        return f"{event['verb']} {resource}"


# ---- hub and silos


def prepare(api: Any, names: list[str]) -> None:
    api.kubectl("apply", "--server-side", "-f", str(ROOT / "crds"))
    from umbel_cluster import charts

    api.kubectl("apply", "--server-side", "-f", "-", input=charts.account(charts.HUB, "umbel-system"))
    for name in names:
        subprocess.run(
            [UMBEL, "silo", "add", name, "--kubeconfig", api.kubeconfig], check=True, stdout=subprocess.DEVNULL
        )


def job(number: int, names: list[str]) -> dict[str, Any]:
    return {
        "apiVersion": "umbel.dev/v1alpha1",
        "kind": "FederatedJob",
        "metadata": {"name": f"job-{number}", "namespace": "default"},
        "spec": {
            "app": {"image": "registry.local/app:1", "client": "client:app"},
            "silos": [{"name": name, "dataset": "digits"} for name in names],
        },
    }


def batches(items: list[dict[str, Any]], size: int) -> Iterator[list[dict[str, Any]]]:
    for start in range(0, len(items), size):
        yield items[start : start + size]


def apply(api: Any, items: list[dict[str, Any]]) -> None:
    api.kubectl("create", "-f", "-", input=json.dumps({"apiVersion": "v1", "kind": "List", "items": items}))


async def certify(api: Any, total: int) -> None:
    """Requests certificates as the silos' agents would. All requests use the same throwaway key."""
    request = new_request()[0].decode()
    conditions = [
        {
            "type": type_,
            "status": "True",
            "reason": "Played",
            "message": "",
            "lastTransitionTime": "2026-01-01T00:00:00Z",
        }
        for type_ in ("Accepted", "Ready")
    ]
    kube = Kube.from_kubeconfig(api.kubeconfig)
    certified, asked = set[str](), set[str]()

    async def ask(item: dict[str, Any]) -> None:
        status = {"observedGeneration": 1, "certificateRequest": request, "conditions": conditions}
        meta = {key: item["metadata"][key] for key in ("name", "namespace")}
        body = {"apiVersion": FEDERATED_CLIENT.api_version, "kind": FEDERATED_CLIENT.kind, "metadata": meta}
        await kube.apply_status({**body, "status": status}, manager="bench")

    try:
        async with asyncio.TaskGroup() as asking:
            async for _, item in kube.watch(FEDERATED_CLIENT):
                if not item:
                    continue
                uid = item["metadata"]["uid"]
                if uid not in asked:
                    asked.add(uid)
                    asking.create_task(ask(item))
                if item["spec"].get("certificate"):
                    certified.add(uid)
                if len(certified) == total:
                    break
    finally:
        await kube.close()


def until(true: Callable[[], Any], seconds: float, every: float = 0.2) -> None:
    end = time.monotonic() + seconds
    while not true():
        if time.monotonic() > end:
            raise SystemExit(f"not within {seconds:.0f} s: {true.__name__}")
        time.sleep(every)


if __name__ == "__main__":
    main()
