"""Rounds a second of a simulation, and whether they depend on how many clients there are.

    python benchmarks/virtual.py [--rounds N] [--profile]

The example `synthetic`, 1,000 clients a round, without evaluation. Clients are eligible by the hour, and rest after a
round. The lines are measured in turns, a round each, so that other work on the machine falls on all of them: 15 million
clients, 15 thousand clients, and only the training of 1,000 clients, without engine, checks and sum. Then the first
line with SCAFFOLD, which keeps something for each client, and with two processes. The numbers are medians of a round;
``CPU ms`` is that of this process alone. ``--profile`` says where the first line's time goes.
"""

import argparse
import cProfile
import pstats
import resource
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from umbel.client.loader import load_code
from umbel.core.task_batch import TaskBatch
from umbel.job import Strategy, load
from umbel.simulation.create_simulator import create_simulator
from umbel.simulation.executors.machines import Machines
from umbel.simulation.settings import prepare, read
from umbel.simulation.simulator import Simulator

EXAMPLE = Path(__file__).parents[1] / "examples" / "synthetic"
COHORT = 1000
DEVICE = {"seconds": 30, "eligible": [0.5] * 6 + [0.3] * 18, "restHours": 0.01}  # 15,000 such clients fill a cohort
MOST = 500  # rounds


def simulator(scratch: Path, population: int, workers: int = 1, **spec: object) -> Simulator:
    job = load(EXAMPLE / "job.yaml")
    spec["rounds"] = job.spec.rounds.model_copy(update={"total": MOST})
    spec["evaluation"] = job.spec.evaluation.model_copy(update={"every_rounds": 0})
    job = job.model_copy(update={"spec": job.spec.model_copy(update=spec)})
    plan = prepare(job, read(EXAMPLE), {"population": population, "cohort": COHORT, "device": DEVICE})
    app = load_code(job.spec.app.client, [str(EXAMPLE)])
    state = Path(tempfile.mkdtemp(dir=scratch))
    made = create_simulator(app, plan, state, print, Machines(workers, source=str(EXAMPLE)))
    assert isinstance(made, Simulator)
    return made


def training_alone(of: Simulator) -> Iterator[None]:
    clients = of.clients
    for round in range(1, MOST):
        names = [f"client-{round * COHORT + number}" for number in range(COHORT)]
        clients.examples(names)
        batches = [names[start : start + clients.batch] for start in range(0, COHORT, clients.batch)]
        for _ in clients.train_each(TaskBatch(of.model, 0, round, batch, [1.0] * len(batch)) for batch in batches):
            pass
        yield


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=100)
    parser.add_argument("--profile", action="store_true")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="umbel-bench-") as scratch:
        measure(Path(scratch), options)


def measure(scratch: Path, options: argparse.Namespace) -> None:
    large = simulator(scratch, 15_000_000)
    scaffold = Strategy(name="SCAFFOLD", parameters={"clientLearningRate": 0.02})
    two = simulator(scratch, 15_000_000, workers=2)
    lines: dict[str, Callable[[], object]] = {
        "15,000,000 clients": large.run().__next__,
        "15,000 clients": simulator(scratch, 15_000).run().__next__,
        "training alone": training_alone(large).__next__,
        "SCAFFOLD": simulator(scratch, 15_000_000, strategy=scaffold).run().__next__,
        "two processes": two.run().__next__,
    }
    if options.profile:
        profile = cProfile.Profile(time.process_time)
        profile.runcall(lambda: [lines["15,000,000 clients"]() for _ in range(options.rounds)])
        pstats.Stats(profile).sort_stats("tottime").print_stats(30)
        two.clients.close()
        return
    taken: dict[str, list[tuple[float, float]]] = {name: [] for name in lines}
    for _ in range(options.rounds + 1):
        for name, once in lines.items():
            wall, cpu = time.perf_counter(), time.process_time()
            once()
            taken[name].append((time.perf_counter() - wall, time.process_time() - cpu))
    print(f"{'':20}{'rounds/s':>10}{'ms':>8}{'CPU ms':>8}{'× first':>9}")
    first = 0.0
    for name, rounds in taken.items():
        wall, cpu = (statistics.median(column) for column in zip(*rounds[1:], strict=True))
        first = first or wall
        print(f"{name:20}{1 / wall:10.1f}{1e3 * wall:8.1f}{1e3 * cpu:8.1f}{wall / first:9.2f}")
    two.clients.close()
    print(f"peak memory {resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024:.0f} MiB")


if __name__ == "__main__":
    main()
