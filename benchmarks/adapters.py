"""What the adapters add to a plain script: CPU time, memory, and bytes.

    python benchmarks/adapters.py [--only time|memory|bytes] [--turns N]

Time: an epoch of the plain script and a `fit` of the same functions run at the same time on one core, so that other
work on the machine slows both alike. The ratio of their CPU times is the median over the turns. `fit` includes setting
and reading the weights. The network is small, since what an adapter adds does not grow with the work of a step.
Memory and bytes: a real silo fine-tunes distilgpt2, which is downloaded, with low-rank adapters and as a whole. The
silo reports its memory as metrics, which have three digits. Needs Linux.
"""

import argparse
import contextlib
import gc
import io
import json
import logging
import multiprocessing
import os
import statistics
import subprocess
import sys
import tempfile
import time
import warnings
from collections.abc import Callable
from multiprocessing.connection import Connection
from multiprocessing.synchronize import Barrier
from pathlib import Path
from typing import Any

os.environ.setdefault("OMP_NUM_THREADS", "1")

import torch
from helpers import aims
from torch import nn
from torch.nn.functional import cross_entropy
from torch.utils.data import DataLoader

import umbel
from umbel.client.initial import make

HELPERS = Path(__file__).with_name("helpers")
EXAMPLES, BATCH = 6400, 32
ROWS = [{"x": torch.randn(784), "labels": row % 10} for row in range(EXAMPLES)]
LOADER = DataLoader(ROWS, BATCH, shuffle=True)

Case = tuple[str, Callable[[], object], umbel.Client]  # the name, an epoch of the plain script, and its client


class Network(nn.Module):  # type: ignore[misc]
    def __init__(self) -> None:
        super().__init__()
        self.layers = nn.Sequential(nn.Linear(784, 128), nn.ReLU(), nn.Linear(128, 10))

    def forward(self, x: Any, labels: Any) -> Any:
        return {"loss": cross_entropy(self.layers(x), labels)}


def own_loop() -> Case:
    def train(model: Any, batches: Any) -> None:
        optimizer = torch.optim.SGD(model.parameters(), 0.01)
        for batch in batches:
            optimizer.zero_grad()
            model(**batch)["loss"].backward()
            optimizer.step()

    plain, app = Network(), umbel.torch.federate(Network, train, lambda model, batches: {}, lambda: (LOADER, None))
    return "umbel.torch", lambda: train(plain, LOADER), app


def hugging_face() -> Case:
    from transformers import Trainer, TrainingArguments

    def trainer(model: Any, data: Any) -> Any:
        quiet = {"save_strategy": "no", "report_to": "none", "disable_tqdm": True, "use_cpu": True}
        arguments = TrainingArguments(num_train_epochs=1, per_device_train_batch_size=BATCH, **quiet)
        return Trainer(model, arguments, train_dataset=data[0])

    plain, app = Network(), umbel.transformers.federate(Network, trainer, lambda: (ROWS, None))
    return "umbel.transformers", lambda: trainer(plain, (ROWS, None)).train(), app


def with_lightning() -> Case:
    import lightning

    class Lit(Network, lightning.LightningModule):  # type: ignore[misc]
        def training_step(self, batch: Any) -> Any:
            return self(**batch)["loss"]

        def configure_optimizers(self) -> Any:
            return torch.optim.SGD(self.parameters(), 0.01)

    def trainer() -> Any:
        return lightning.Trainer(accelerator="cpu", max_epochs=1, barebones=True)

    plain, app = Lit(), umbel.lightning.federate(Lit, trainer, lambda: (LOADER, None))
    return "umbel.lightning", lambda: trainer().fit(plain, LOADER), app


def measure(work: Callable[[], object], turns: int, start: Barrier, results: Connection) -> None:
    if sys.platform == "linux":
        os.sched_setaffinity(0, {min(os.sched_getaffinity(0))})
    seconds = []
    for _ in range(turns + 1):
        start.wait()
        began = time.process_time()
        work()
        seconds.append(time.process_time() - began)
    results.send(seconds[1:])  # the first one copies the pages of the fork


def side_by_side(plain: Callable[[], object], app: umbel.Client, turns: int) -> list[tuple[float, float]]:
    """Returns the CPU seconds of the plain script and of the client in each turn."""
    model, forking = make(app, 0, {}, ()).arrays, multiprocessing.get_context("fork")
    start, pipes = forking.Barrier(2), []
    with contextlib.redirect_stdout(io.StringIO()):
        works = (plain, lambda: app.fit(model, umbel.Context(silo="a", round=1, rounds=1)))
        for work in works:
            work()  # imports what it needs
        gc.freeze()
        for work in works:
            receiving, sending = forking.Pipe(duplex=False)
            with sending:
                forking.Process(target=measure, args=(work, turns, start, sending), daemon=True).start()
            pipes.append(receiving)
        gc.unfreeze()
    return list(zip(*(pipe.recv() for pipe in pipes), strict=True))


def times(turns: int) -> None:
    logging.disable(logging.WARNING)
    warnings.simplefilter("ignore")
    print(f"| {EXAMPLES // BATCH} steps | plain, CPU ms | added, % (aim: 3) | quartiles |\n|---|---|---|---|")
    for case in (own_loop, hugging_face, with_lightning):
        name, plain, app = case()
        pairs = side_by_side(plain, app, turns)
        low, middle, high = statistics.quantiles([100 * (own / bare - 1) for bare, own in pairs])
        epoch = 1000 * statistics.median(bare for bare, _ in pairs)
        print(f"| {name} | {epoch:.0f} | {middle:.1f} | {low:.1f} to {high:.1f} |", flush=True)


def last_round(frozen: bool, rounds: int) -> Any:
    """Runs a job with one silo, and returns the record of its last round."""
    spec = {
        "app": {"client": "language_model:app", "config": {"frozen": frozen}},
        "rounds": {"total": rounds, "timeoutSeconds": 600},
        "preflight": False,  # the peaks are those of the rounds
        "privacy": {"minCohort": 1, "minExamples": 1, "allowSmallCohort": True},
        "metrics": [{"name": "training", "mean": True}, {"name": "network", "mean": True}],
        "silos": [{"name": "one", "dataset": "tokens"}],
    }
    job = {"apiVersion": "umbel.dev/v1alpha1", "kind": "FederatedJob", "metadata": {"name": "adapters"}, "spec": spec}
    Path("job.yaml").write_text(json.dumps(job))
    Path("language_model.py").write_text((HELPERS / "language_model.py").read_text())
    with tempfile.TemporaryDirectory(dir=".") as run:
        os.environ["UMBEL_FORK"] = "0"  # the memory is that of a deployed silo, whose processes are no forks
        output_of("-m", "umbel", "run", "job.yaml", "--out", f"{run}/run")
        return json.loads(Path(run, "run/server/state/history.jsonl").read_text().splitlines()[-1])


def output_of(*arguments: str) -> str:
    ended = subprocess.run([sys.executable, *arguments], capture_output=True, text=True, check=False)
    if ended.returncode:
        raise SystemExit(f"the run failed:\n{ended.stdout}{ended.stderr}")
    return ended.stdout


def memory() -> None:
    plain, base = map(float, output_of(str(HELPERS / "language_model.py")).split()[-2:])
    silo = last_round(frozen=True, rounds=2)["evaluate"]
    print(f"\n| peak with a frozen base model of {base:.0f} MB | MB |\n|---|---|\n| plain script | {plain:.0f} |")
    print(f"| silo, the process that trains | {silo['training']:.0f} |")
    print(f"| silo, the process that talks to the server | {silo['network']:.0f} |")
    print(f"| copies of the base model (aim: 1) | {1 + (silo['training'] - plain) / base:.2f} |", flush=True)


def traffic() -> None:
    record = last_round(frozen=False, rounds=1)
    print()
    aims.require("MB of an update of the whole of distilgpt2", round(record["bytesUp"] / 1e6), at_most=328)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", choices=("time", "memory", "bytes"))
    parser.add_argument("--turns", type=int, default=20, help="epochs of each kind, 2 or more")
    options = parser.parse_args()
    parts = {"time": lambda: times(max(2, options.turns)), "memory": memory, "bytes": traffic}
    with tempfile.TemporaryDirectory(prefix="umbel-bench-") as folder, contextlib.chdir(folder):
        for name, part in parts.items():
            if options.only in (None, name):
                part()


if __name__ == "__main__":
    main()
