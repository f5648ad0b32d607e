"""Measures how long a job on real clusters takes to start and to recover from kills, and its API writes per round.

    python benchmarks/recovery.py [--only server,client,operator,agent,apiserver,kubelet,writes] [--again N]

The benchmark uses the same two single-node clusters as the cluster tests. One runs the hub and two silos, and the other
runs two more silos. The images are already loaded.

- ``start`` is the time from applying the job until its first round opens, according to the job's status.
- The recovery time runs from a kill to the commit of the first round that opened after it. It is also shown as a
  multiple of an undisturbed round of the same job.
- ``writes`` counts the requests to the hub's API server that change one of Umbel's kinds or apply an object of any
  kind. It covers the operator and the agents, but not their heartbeats (Leases). These rounds last several seconds,
  because one write would report several shorter rounds at once.
"""

import argparse
import os
import signal
import statistics
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from importlib import import_module
from pathlib import Path
from typing import Any

from prometheus_client.parser import text_string_to_metric_families

ROOT = Path(__file__).parents[1]
sys.path += [str(ROOT / "hack/cluster"), str(ROOT / "tests")]
# Rounds take about a second, and there are enough of them to outlast any kill.
LONG = {"app__config": {"epochs": 60, "batchSize": 16, "learningRate": 0.1, "hidden": 32}, "rounds__total": 400}
SILO = "silo-3"
WARM_ROUNDS = 6
# Rounds take several seconds.
SLOW = {"app__config": {"epochs": 2500, "batchSize": 16, "learningRate": 0.01, "hidden": 32}, "rounds__total": 400}
COUNTED_ROUNDS = 10
WRITES = {"POST", "PUT", "PATCH", "APPLY", "DELETE", "DELETECOLLECTION"}
PATIENCE = 180.0


def kill_server(federation: Any, job: Any) -> None:
    for pid in job.server_processes():
        os.kill(pid, signal.SIGKILL)


def kill_client(federation: Any, job: Any) -> None:
    pod = job.client_pods(SILO)[0]["metadata"]["name"]
    federation.cluster_of(SILO).kubectl("delete", "pod", pod, "-n", SILO, "--grace-period=0", "--force")


def kill_operator(federation: Any, job: Any) -> None:
    federation.kill("operator")
    federation.start_operator()


def kill_agent(federation: Any, job: Any) -> None:
    federation.kill(SILO)
    federation.start_agent(SILO)


def kill_piece(name: str) -> Callable[[Any, Any], None]:
    def kill(federation: Any, job: Any) -> None:
        federation.hub.kill(name)
        federation.hub.start(name)

    return kill


KILLS: dict[str, Callable[[Any, Any], None]] = {
    "server": kill_server,
    "client": kill_client,
    "operator": kill_operator,
    "agent": kill_agent,
    "apiserver": kill_piece("apiserver"),
    "kubelet": kill_piece("kubelet"),
}
ALL = (*KILLS, "writes")


def main(
    words: Sequence[str] | None = None, federated: Callable[[], AbstractContextManager[Any]] | None = None
) -> None:
    """``words``: the command line. ``federated``: gives the federation to measure, by default one in clusters of its
    own."""
    options = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else None)
    options.add_argument("--only", default=",".join(ALL), help="kills, and `writes`, with commas between them")
    options.add_argument("--again", type=int, default=1, help="how often each kill is done; the median counts")
    chosen = options.parse_args(words)
    wanted = [name for name in chosen.only.split(",") if name]
    if unknown := set(wanted) - set(ALL):
        options.error(f"--only: {', '.join(sorted(unknown))}: one of {', '.join(ALL)}")
    with (federated or in_own_clusters)() as federation:
        measure(federation, [name for name in wanted if name in KILLS], chosen.again)
        if "writes" in wanted:
            count_writes(federation)


@contextmanager
def in_own_clusters() -> Iterator[Any]:
    clusters, tests = import_module("clusters"), import_module("cluster.conftest")  # by name: mypy does not read tests/
    with (
        tempfile.TemporaryDirectory(prefix="umbel-bench-") as folder,
        clusters.running("a") as hub,
        clusters.running("b") as other,
        tests.federated(hub, other, Path(folder)) as federation,
    ):
        yield federation


def measure(federation: Any, kills: list[str], again: int) -> None:
    with federation.job("recovery", **LONG) as job:
        applied = time.time()
        first = opened(job, 1)
        print(f"start: the first round opens after {first - applied:.1f} s", flush=True)
        job.until_round(WARM_ROUNDS)
        undisturbed = statistics.median(took(entry) for entry in job.status["history"])
        print(f"a round undisturbed: {undisturbed:.2f} s\n")
        print("| killed | s until a round is committed that opened after it | times a round |\n|---|---|---|")
        for name in kills:
            seconds = statistics.median(recovered(federation, job, name) for _ in range(again))
            print(f"| {name} | {seconds:.1f} | {seconds / undisturbed:.1f} |", flush=True)


def count_writes(federation: Any) -> None:
    with federation.job("writes", **SLOW) as job:
        job.until_round(2)
        before, first = writes(federation), job.status["round"]["number"]
        for later in range(1, COUNTED_ROUNDS + 1):  # a wait has a time limit, which suits one round
            job.until_round(first + later)
        made, rounds = writes(federation) - before, job.status["round"]["number"] - first
        took_each = statistics.median(took(entry) for entry in job.status["history"])
    print(f"\nwrites a round, of {rounds} rounds of {took_each:.1f} s: {made.total() / rounds:.2f}")
    print("\n".join(f"    {what}: {count / rounds:.2f} a round" for what, count in sorted(made.items())))


def writes(federation: Any) -> Counter[str]:
    """Counts the writes that the hub's API server has answered so far, by verb and resource."""
    found = Counter[str]()
    text = federation.hub.kubectl("get", "--raw", "/metrics")
    for family in text_string_to_metric_families(text):
        for name, labels, value, *_ in family.samples:
            if name == "apiserver_request_total" and labels["verb"] in WRITES:
                of_umbel = labels["group"] == "umbel.dev" or labels["verb"] == "APPLY"
                if of_umbel and labels["resource"] != "leases":
                    resource = "/".join(filter(None, (labels["resource"], labels["subresource"])))
                    found[f"{labels['verb']} {resource}"] += int(value)
    return found


def recovered(federation: Any, job: Any, name: str) -> float:
    """Seconds from the kill to the end of the next committed round that began after it. Clocks are this machine's."""
    job.until_round(job.status["round"]["number"] + 1)
    killed = time.time()
    KILLS[name](federation, job)
    end = time.monotonic() + PATIENCE
    while time.monotonic() < end:
        for entry in committed(job):
            if began(entry) >= killed:
                return began(entry) + took(entry) - killed
        time.sleep(0.25)
    raise SystemExit(f"{name}: no round was committed within {PATIENCE:.0f} s\n{job.story()}")


def opened(job: Any, number: int) -> float:
    """Unix time at which a round began, once it is committed."""
    return float(job.until(lambda j: next((began(e) for e in committed(j) if e["round"] == number), None), "a round"))


def committed(job: Any) -> list[dict[str, Any]]:
    """Returns the committed rounds; [] while the API server is down."""
    try:
        history = job.status.get("history") or []
    except Exception:
        return []
    return [entry for entry in history if entry["outcome"] == "Committed"]


def began(entry: dict[str, Any]) -> float:
    from umbel_operator.api.conditions import seconds

    return float(seconds(entry["started"]))


def took(entry: dict[str, Any]) -> float:
    said = entry["seconds"]
    return float(sum(said.values()) if isinstance(said, dict) else said)


if __name__ == "__main__":
    main()
