"""A job with DP-SGD whose server is killed in every round ends with all its rounds and metrics, within its ε."""

import json

import pytest

from .harness import Run, manifest

pytestmark = [pytest.mark.process, pytest.mark.frameworks]

CLIENT = """
import torch
from torch.utils.data import DataLoader, TensorDataset

import umbel

x = torch.randn(60, 4, generator=torch.Generator().manual_seed(0))
rows = (x, (x[:, 0] > 0).long())
app = umbel.torch.federate_loss(
    lambda: torch.nn.Linear(4, 2),
    lambda model: torch.optim.SGD(model.parameters(), lr=1),
    lambda model, batch: torch.nn.functional.cross_entropy(model(batch[0]), batch[1]),
    lambda model, batches: {"accuracy": torch.cat([model(x).argmax(1) == y for x, y in batches]).float().mean()},
    lambda: (DataLoader(TensorDataset(*rows), 30), [rows]),
)
"""
# The reserve is one training and one evaluation. These kills repeat three trainings and two evaluations at least.
KILLS = "before-checkpoint:1 before-recorded:1 before-checkpoint:2 before-checkpoint:3 before-evaluated:3"


@pytest.mark.parametrize(
    ("silos", "privacy"),
    [("a", {"minCohort": 1, "allowSmallCohort": True}), ("abc", {"secureAggregation": "Everyone"})],
    ids=["plain", "masked"],
)
def test_the_server_is_killed_in_every_round(run: Run, silos: str, privacy: dict) -> None:
    (run.job.parent / "private.py").write_text(CLIENT)
    job = manifest(
        list(silos),
        app={"client": "private:app"},
        metrics=[{"name": "accuracy", "min": 0, "max": 1}],
        privacy={**privacy, "differentialPrivacy": {"unit": "Example", "epsilon": 3, "delta": 1e-5, "clip": 1}},
    )
    run.start(job, launcher={"UMBEL_TEST_PAUSE": "0.1", "UMBEL_TEST_KILL": KILLS})
    assert run.wait(patience=600) == 0, run.said()
    assert run.endpoints["epoch"] == 1 + len(KILLS.split())
    assert [record["round"] for record in run.history() if "accuracy" in record["evaluate"]] == [1, 2, 3]
    assert run.history()[-1]["epsilon"] <= 3
    charged = [json.loads(path.read_text()) for path in run.path.rglob("budget.json")]
    assert charged == [{"trainings": 3, "evaluations": 3}] * len(silos)
