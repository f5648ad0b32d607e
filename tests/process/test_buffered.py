"""Buffered mode with real processes: a silo that needs three rounds for its training is heard in the fourth."""

import math
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import yaml
from safetensors.numpy import load_file

import umbel

pytestmark = pytest.mark.process

CLIENT = """
import time
from pathlib import Path
import numpy as np
import umbel

FOURTH = Path(__file__).with_name("fourth-round")

class Adding(umbel.Client):
    def initial(self, ctx):
        return {"w": np.zeros(3)}
    def num_examples(self, ctx):
        return 20
    def fit(self, parameters, ctx):
        if ctx.round == 4 and ctx.silo in ("a", "c"):
            FOURTH.touch()
        if ctx.silo == "slow":
            while not FOURTH.exists():
                time.sleep(0.01)
            return umbel.Update({"w": parameters["w"] + 10})
        if ctx.round == 4 and ctx.silo == "c":
            for _ in ctx.steps(range(10**6)):
                time.sleep(0.01)
        return umbel.Update({"w": parameters["w"] + 1})
    def evaluate(self, parameters, ctx):
        return umbel.Evaluation(10, {"loss": 1.0})

app = Adding()
"""


def trained(folder: Path, spec: dict[str, Any]) -> umbel.Run:
    (folder / "client.py").write_text(CLIENT)
    job = {"apiVersion": "umbel.dev/v1alpha1", "kind": "FederatedJob", "metadata": {"name": "late"}, "spec": spec}
    (folder / "job.yaml").write_text(yaml.safe_dump(job))
    run = umbel.run(folder / "job.yaml", out=folder / "run", quiet=True)
    assert run.outcome == "Complete"
    return run


@pytest.mark.parametrize("transport", ["grpc", "http"])
def test_late_work_counts_in_the_round_in_which_it_arrives(tmp_path: Path, transport: str) -> None:
    """In the fourth round, silo c sends nothing in time, so that the round needs the update of the slow one."""
    spec = {
        "app": {"client": "client:app"},
        "rounds": {"total": 4, "mode": "Buffered", "updates": 3, "quorum": 3, "timeoutSeconds": 60},
        "server": {"transports": [transport]},
        "preflight": False,
        "silos": [{"name": name, "dataset": "d"} for name in ("a", "b", "c", "slow")],
    }
    run = trained(tmp_path, spec)
    assert [row["full"] for row in run.history] == [3] * 4
    assert [row["invited"] for row in run.history] == [4] * 4
    late = 10 / math.sqrt(1 + 3)
    np.testing.assert_allclose(load_file(run.path / "model.safetensors")["w"], 3 + (1 + 1 + late) / 3)
