"""Nobody who has only the manifest and the code can repeat the noise that a real silo draws."""

import json
from pathlib import Path
from typing import Any

import numpy as np
import pytest

import umbel

pytestmark = pytest.mark.process

DRAW = """
import random, sys
import numpy as np
import umbel

def draw():
    torch = sys.modules.get("torch")
    return [random.random(), np.random.random(), *([torch.rand(()).item()] if torch else [])]
"""
FUNCTIONS = """
class App(umbel.Client):
    def initial(self, ctx):
        return {"noise": np.zeros(3)}

    def num_examples(self, ctx):
        return 20

    def fit(self, parameters, ctx):
        return umbel.Update({"noise": np.array([*draw(), ctx.generator.random()])})

app = App()
"""
SCRIPT = """
from umbel import script

model = {"noise": np.zeros(2)}
for _ in script.rounds(range(1), model, examples=20):
    model["noise"][:] = draw()
"""
FEDERATE = """
import torch
import umbel.torch

def make():
    return torch.nn.ParameterDict({"noise": torch.zeros(3)})

def train(module, batches):
    for _ in batches:
        module["noise"].data[:] = torch.tensor(draw())

def load(ctx):
    return torch.utils.data.DataLoader(torch.zeros(20, 1), 20), None

app = umbel.torch.federate(make, train, lambda module, batches: {}, load)
"""
TRAINER = """
import lightning, torch
from umbel import script

class Module(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.noise = torch.nn.Parameter(torch.zeros(3))

    def training_step(self, batch):
        self.noise.data[:] = torch.tensor(draw())
        return 0 * self.noise.sum()

    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), 0.1)

lightning.seed_everything(42)
trainer = lightning.Trainer(max_epochs=1, accelerator="cpu", logger=False, enable_checkpointing=False)
script.attach(trainer)
trainer.fit(Module(), torch.utils.data.DataLoader(torch.zeros(20, 1), batch_size=20))
"""
KINDS = [
    pytest.param(FUNCTIONS, id="functions"),
    pytest.param(SCRIPT, id="script"),
    pytest.param(FEDERATE, id="federate", marks=pytest.mark.frameworks),
    pytest.param(TRAINER, id="trainer", marks=pytest.mark.frameworks),
]


def write_job(folder: Path, code: str, **spec: Any) -> Path:
    (folder / "noisy.py").write_text(DRAW + code)
    app = {"client": "noisy:app"} if "app =" in code else {"script": "noisy.py"}
    alone = {"silos": 1, "privacy": {"minCohort": 1, "allowSmallCohort": True}}
    job = umbel.Job(**app, **alone, rounds=1, preflight=False, evaluation={"everyRounds": 0}, **spec)
    (folder / "job.yaml").write_text(job.yaml())
    return folder / "job.yaml"


def is_repeatable(folder: Path) -> bool:
    return "secret random numbers" not in json.dumps(json.loads((folder / "model.record.json").read_text()))


@pytest.mark.parametrize("code", KINDS)
def test_only_a_job_with_a_seed_can_be_repeated(tmp_path: Path, code: str) -> None:
    secret = umbel.run(write_job(tmp_path, code), out=tmp_path / "secret", quiet=True).model["noise"]
    simulated = umbel.simulate(tmp_path / "job.yaml", out=tmp_path / "simulated", quiet=True).model["noise"]
    public = umbel.run(write_job(tmp_path, code, seed=0), out=tmp_path / "public", quiet=True).model["noise"]
    assert np.all(secret != public)
    assert np.all(secret != simulated)
    if "app =" not in code:  # without a seed, each simulated script has numbers of its own
        simulated = umbel.simulate(tmp_path / "job.yaml", out=tmp_path / "seeded", quiet=True).model["noise"]
    assert np.array_equal(simulated, public)
    assert [is_repeatable(tmp_path / name) for name in ("secret", "simulated", "public")] == [False, True, True]
