"""Simulated clients of a torch script share a module, and nothing else."""

from pathlib import Path

import numpy as np
import pytest
from safetensors.numpy import load_file

from umbel.manifest.built import Job
from umbel.simulation.settings import prepare

from .stage import run

pytestmark = pytest.mark.frameworks

CLIENT = """
import torch
import umbel.torch

def train(module, batches):
    with torch.no_grad():
        for batch in batches:
            module.weight += batch[:1]

def examples(ctx):
    number = float(ctx.dataset.name.partition("-")[2])
    return [torch.full((3, 1), number)], [torch.zeros(3, 1)]

def source():
    module = torch.nn.Linear(1, 1, bias=False)
    torch.nn.init.zeros_(module.weight)
    return module

app = umbel.torch.federate(source, train, lambda module, batches: {}, examples)
"""


def test_each_client_trains_on_its_own_data(tmp_path: Path) -> None:
    job = Job("client:app", rounds={"total": 1, "overSelection": 1}, evaluation={"everyRounds": 0}).manifest
    plan = prepare(job, {}, {"population": 6, "cohort": 6, "dataset": "part-{client}"})
    made, ended = run(tmp_path, plan, CLIENT)
    assert ended.outcome == "Complete"
    np.testing.assert_allclose(load_file(made.model)["weight"], [[np.mean([1, 2, 3, 4, 5, 6])]])


UNEQUAL = """
import torch
import umbel.torch

def examples(dataset):
    number = int(dataset.partition("-")[2])
    inputs = torch.randn(7 * number, 3, generator=torch.Generator().manual_seed(number)) + number / 2
    labels = (inputs[:, number % 3] > 1).long()
    return (inputs, labels), (inputs[: 3 * number] + 1, labels[: 3 * number])

app = umbel.torch.federate_many(lambda: torch.nn.Linear(3, 2), examples)
"""
ONE_BY_ONE = """
many = app

class Single(umbel.Client):
    initial, num_examples, fit, evaluate = many.initial, many.num_examples, many.fit, many.evaluate
    def training_loss(self, parameters, ctx):
        inputs, labels = examples(ctx.dataset.name)[0]
        scores = inputs @ torch.from_numpy(parameters["weight"]).T + torch.from_numpy(parameters["bias"])
        return torch.nn.functional.cross_entropy(scores, labels).item()

app = Single()
"""


@pytest.mark.parametrize("name", ["FedAvg", "FedNova", "SCAFFOLD", "q-FedAvg", "Ditto", "APFL"])
def test_unequal_clients_train_together_as_real_silos_do_alone(tmp_path: Path, name: str) -> None:
    """Under FedAvg the deadline cuts every training."""
    strategy = {"name": name, "parameters": {"clientLearningRate": 0.1} if name in ("SCAFFOLD", "q-FedAvg") else {}}
    rounds, config = {"total": 2, "timeoutSeconds": 100}, {"epochs": 2, "batchSize": 5}
    job = Job("client:app", rounds=rounds, strategy=strategy, config=config, silos=4).manifest
    plan = prepare(job, {}, {"device": {"seconds": 150 if name == "FedAvg" else 0}})
    together, ended = run(tmp_path / "together", plan, UNEQUAL)
    alone, wanted = run(tmp_path / "alone", plan, UNEQUAL + ONE_BY_ONE)
    assert ended.outcome == "Complete"
    np.testing.assert_allclose(load_file(together.model)["weight"], load_file(alone.model)["weight"], atol=1e-5)
    assert ended.recent[-1].evaluate["loss"] == pytest.approx(wanted.recent[-1].evaluate["loss"], abs=1e-5)
