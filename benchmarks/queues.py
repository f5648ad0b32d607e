"""What queues and pauses cost a job across three HPC centers, on the real coordinator with a virtual clock.

    python benchmarks/queues.py [--seeds 10]

Each job has 24 rounds, whose training can stop at any step.

- Long queues: a round takes an hour in each center, allocations end after four hours, and queue waits are exponential
  with a mean of eight hours. An evaluation takes a minute. Abandoned attempts never fail the job.
- One slow center: queues take a minute, one center needs five hours a round and the others one. There is no time limit.
"""

import argparse
import sys
from importlib import import_module
from pathlib import Path
from statistics import mean

ROOT = Path(__file__).parents[1]
MINUTE = 60.0
HOUR = 60 * MINUTE
DAY = 24 * HOUR
ROUNDS = 24
CASES = (
    "long queues, every round evaluated",
    "long queues, only the last round evaluated",
    "one slow center",
    "one slow center, with `pauseAfterSeconds: 600`",
)


def play(case: int, seed: int) -> dict[str, float]:
    """Runs one job, and returns its days and the hours that a fast center is billed for an hour of training."""
    sys.path.append(str(ROOT / "tests"))
    centers = import_module("unit.faults.centers")  # by name, since mypy does not read tests/
    common = {"evaluates": MINUTE, "loads": 30.0, "lag": 30.0}
    if case < 2:
        clusters = [centers.Cluster(HOUR, limit=4 * HOUR, queue=8 * HOUR, **common)] * 3
    else:
        pause_after = 600.0 if case == 3 else None
        fast = centers.Cluster(HOUR, queue=MINUTE, pause_after=pause_after, **common)
        clusters = [fast, fast, centers.Cluster(5 * HOUR, queue=MINUTE, **common)]
    timeout = 2 * HOUR if case < 2 else 6 * HOUR
    job = import_module("unit.rounds.play").job(
        3,
        rounds={"total": ROUNDS, "timeoutSeconds": int(timeout), "maxConsecutiveAbandoned": 1000},
        evaluation={"everyRounds": ROUNDS if case == 1 else 1},
        activeDeadlineSeconds=int(365 * DAY),
    )
    world = centers.Centers(job, clusters, seed)
    outcome = world.run(365 * DAY)
    assert (outcome.phase, outcome.committed) == ("Complete", ROUNDS), outcome
    first = world.centers[0]
    evaluated = sum(bool(record["evaluate"]) for record in world.history)
    return {
        "days": outcome.seconds / DAY,
        "billed": first.billed_seconds / first.trained_seconds,
        "evaluated": evaluated,
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seeds", type=int, default=10, help="how many jobs to average over")
    options = parser.parse_args()
    print("| case | days | hours billed per hour trained | rounds with metrics |")
    print("|---|---|---|---|")
    for case, title in enumerate(CASES):
        jobs = [play(case, seed) for seed in range(options.seeds)]
        means = (f"| {mean(job[key] for job in jobs):.2f}" for key in ("days", "billed", "evaluated"))
        print("|", title, *means, "|", flush=True)


if __name__ == "__main__":
    main()
