"""Rounds a second of a simulation, beside those of pfl 0.6, with the same small convolutional network.

    pip install pfl==0.6.0 && python benchmarks/against_pfl/compare.py [--rounds N] [--turns N]

1,000 clients with 50 images each, 50 clients a round, one epoch in batches of 10, one process and one thread. The
three take turns, and the numbers are medians. pfl needs older versions of some packages, so give it a virtual
environment of its own, with torch and Umbel in it.
"""

import argparse
import os
import statistics
import time
from collections.abc import Callable, Iterator
from pathlib import Path

os.environ.setdefault("OMP_NUM_THREADS", "1")

import numpy as np
import torch
from cnn import BATCH, CLIENTS, RATE, network, part
from pfl.aggregate.simulate import SimulatedBackend
from pfl.algorithm.base import NNAlgorithmParams
from pfl.algorithm.federated_averaging import FederatedAveraging
from pfl.data.dataset import Dataset
from pfl.data.federated_dataset import FederatedDataset
from pfl.data.sampling import get_user_sampler
from pfl.hyperparam.base import NNEvalHyperParams, NNTrainHyperParams
from pfl.metrics import Weighted
from pfl.model.pytorch import PyTorchModel
from torch.nn.functional import cross_entropy

from umbel.client.loader import load_code
from umbel.manifest.built import Job
from umbel.simulation.create_simulator import create_simulator
from umbel.simulation.settings import prepare
from umbel.simulation.simulator import Simulator

HERE = Path(__file__).parent
COHORT = 50
MOST = 100_000  # rounds


def umbels(name: str) -> Iterator[object]:
    """Yields after each round of a simulation with this client of `cnn`."""
    config = {"batchSize": BATCH, "learningRate": RATE}
    rounds = {"total": MOST, "overSelection": 1}
    job = Job(f"cnn:{name}", rounds=rounds, config=config, evaluation={"everyRounds": 0}).manifest
    plan = prepare(job, {}, {"population": CLIENTS, "cohort": COHORT, "dataset": "part-{client}"})
    made = create_simulator(load_code(f"cnn:{name}", [str(HERE)]), plan, Path("."), print)
    assert isinstance(made, Simulator)
    return made.run()


class Network(torch.nn.Module):  # type: ignore[misc]
    """The network with the interface that pfl expects."""

    def __init__(self) -> None:
        super().__init__()
        self.inner = network()

    def loss(self, images: torch.Tensor, labels: torch.Tensor, eval: bool = False) -> torch.Tensor:
        return cross_entropy(self.inner(images), labels)

    @torch.no_grad()  # type: ignore[untyped-decorator]
    def metrics(self, images: torch.Tensor, labels: torch.Tensor, eval: bool = False) -> dict[str, Weighted]:
        return {"loss": Weighted(float(self.loss(images, labels)) * len(labels), len(labels))}


def pfls(rounds: int) -> None:
    module = Network()
    model = PyTorchModel(module, torch.optim.SGD, torch.optim.SGD(module.parameters(), lr=1.0))
    data = FederatedDataset(
        lambda client: Dataset(raw_data=list(part(client))), get_user_sampler("minimize_reuse", range(1, CLIENTS + 1))
    )
    FederatedAveraging().run(
        NNAlgorithmParams(
            central_num_iterations=rounds, evaluation_frequency=MOST, train_cohort_size=COHORT, val_cohort_size=0
        ),
        SimulatedBackend(training_data=data, val_data=data),
        model,
        NNTrainHyperParams(local_num_epochs=1, local_learning_rate=RATE, local_batch_size=BATCH),
        NNEvalHyperParams(local_batch_size=None),
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=10, help="rounds a turn (default: 10)")
    parser.add_argument("--turns", type=int, default=5, help="turns of each (default: 5)")
    given = parser.parse_args()
    torch.set_num_threads(1)
    np.random.seed(1)
    for client in range(1, CLIENTS + 1):
        part(client)
    many, plain = umbels("many"), umbels("plain")

    def some(of: Iterator[object]) -> Callable[[], object]:
        return lambda: [next(of) for _ in range(given.rounds)]

    ways: dict[str, Callable[[], object]] = {
        "pfl 0.6": lambda: pfls(given.rounds),
        "Umbel, plain": some(plain),
        "Umbel, batched": some(many),
    }
    seconds: dict[str, list[float]] = {name: [] for name in ways}
    for turn in range(given.turns + 1):
        for name, way in ways.items():
            began = time.perf_counter()
            way()
            if turn:  # the first turn is a warm-up
                seconds[name].append((time.perf_counter() - began) / given.rounds)
    first = statistics.median(seconds["pfl 0.6"])
    for name, values in seconds.items():
        print(
            f"{name:18} {1000 * statistics.median(values):7.1f} ms a round, {first / statistics.median(values):.2f} ×"
        )


if __name__ == "__main__":
    main()
