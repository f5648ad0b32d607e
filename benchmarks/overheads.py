"""What a simulation adds to the training of its clients, where each client trains by itself.

    python benchmarks/overheads.py [--rounds N]

First the time that engine, checks and sum need for a client whose training takes 0.1 ms. Then a client that computes
for 5 ms, in one process, in two, and on a Dask cluster of two processes. Bare processes do only the same arithmetic,
with the same settings of the memory allocator. No simulation is faster, and two of them are less than twice as fast as
one if the processor's cores share their power. The lines are measured in turns, a round each. The numbers are medians,
also those of the ratios, which are taken within each turn.
"""

import argparse
import os
import statistics
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
from pathlib import Path

os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")

import distributed
from helpers.busy import app

from umbel import Context
from umbel.client.loader import load_code
from umbel.manifest.built import Job
from umbel.simulation.create_simulator import create_simulator
from umbel.simulation.executors.machines import Machines
from umbel.simulation.settings import prepare
from umbel.simulation.simulator import Simulator
from umbel.tensors import allocator

HELPERS = Path(__file__).with_name("helpers")
SHORT, LONG = (50, 12), (200, 25)  # sizes and steps of about 0.1 and 5 ms
COHORT = 200

ENGINE, TRAINING = "0.1 ms, one process", "0.1 ms, only the training"
ONE, TWO, DASK = "5 ms, one process", "5 ms, two processes", "5 ms, Dask"
BARE_ONE, BARE_TWO = "5 ms, one bare process", "5 ms, two bare processes"


def simulator(work: tuple[int, int], folder: str, machines: Machines) -> Simulator:
    rounds = {"total": 100_000, "overSelection": 1}
    config = {"size": work[0], "steps": work[1]}
    job = Job("busy:app", rounds=rounds, config=config, evaluation={"everyRounds": 0}).manifest
    plan = prepare(job, {}, {"population": 100_000, "cohort": COHORT, "dataset": "part-{client}"})
    made = create_simulator(load_code("busy:app", [str(HELPERS)]), plan, Path(folder), print, machines)
    assert isinstance(made, Simulator)
    return made


def bare(work: tuple[int, int], clients: int = COHORT) -> None:
    """Calls the client's own code, as a round does."""
    context = Context(config={"size": work[0], "steps": work[1]})
    parameters = app.initial(context)
    for _ in range(clients):
        app.num_examples(context)
        app.fit(parameters, context)


def bare_in(processes: ProcessPoolExecutor, count: int) -> None:
    for done in [processes.submit(bare, LONG, COHORT // count) for _ in range(count)]:
        done.result()


def report(taken: dict[str, list[float]]) -> None:
    """``taken``: the seconds for a client in each turn, by line."""
    for name, values in taken.items():
        print(f"{name:28}{1e6 * statistics.median(values):8.0f} µs a client")

    def ratio(over: str, under: str) -> float:
        return statistics.median(a / b for a, b in zip(taken[over], taken[under], strict=True))

    added = statistics.median(a - b for a, b in zip(taken[ENGINE], taken[TRAINING], strict=True))
    print(f"the engine adds {1e6 * added:.0f} µs a client")
    print(f"two processes are {ratio(ONE, TWO):.2f} times as fast as one; bare ones {ratio(BARE_ONE, BARE_TWO):.2f}")
    print(f"Dask takes {ratio(DASK, TWO):.2f} times as long as two processes")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=10)
    given = parser.parse_args()
    source = str(HELPERS)
    local = {"n_workers": 2, "threads_per_worker": 1, "host": "127.0.0.1", "dashboard_address": "127.0.0.1:0"}
    with (
        tempfile.TemporaryDirectory(prefix="umbel-bench-") as folder,
        distributed.LocalCluster(**local, silence_logs=40) as cluster,
        ProcessPoolExecutor(2, get_context("spawn"), allocator.keep_freed_for_training) as processes,
    ):
        simulators = {
            ENGINE: simulator(SHORT, folder, Machines(source=source)),
            ONE: simulator(LONG, folder, Machines(source=source)),
            TWO: simulator(LONG, folder, Machines(2, source=source)),
            DASK: simulator(LONG, folder, Machines(dask=cluster.scheduler_address, source=source)),
        }
        lines: dict[str, Callable[[], object]] = {name: made.run().__next__ for name, made in simulators.items()}
        lines[TRAINING] = lambda: bare(SHORT)
        lines[BARE_ONE] = lambda: bare_in(processes, 1)
        lines[BARE_TWO] = lambda: bare_in(processes, 2)
        taken: dict[str, list[float]] = {name: [] for name in sorted(lines)}
        for turn in range(given.rounds + 1):
            for name, once in lines.items():
                began = time.perf_counter()
                once()
                if turn:  # the first one also starts what is needed
                    taken[name].append((time.perf_counter() - began) / COHORT)
        for made in simulators.values():
            made.clients.close()
    report(taken)


if __name__ == "__main__":
    main()
