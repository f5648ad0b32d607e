"""Strategies that look at single updates, with real processes."""

from pathlib import Path
from typing import Any

import numpy as np
import pytest
import yaml
from safetensors.numpy import load_file

import umbel

pytestmark = pytest.mark.process

CLIENT = """
import numpy as np
import umbel

class Odd(umbel.Client):
    def initial(self, ctx):
        return {"w": np.zeros(5, np.float32)}
    def num_examples(self, ctx):
        return 10
    def fit(self, parameters, ctx):
        right = np.random.default_rng([*ctx.silo.encode()]).normal(1, 0.1, 5)
        return umbel.Update({"w": parameters["w"] + (-500 if ctx.silo == "hostile" else right)})
    def evaluate(self, parameters, ctx):
        return umbel.Evaluation(10, {"loss": 1.0})

app = Odd()
"""


@pytest.mark.parametrize(
    ("strategy", "starts"),
    [
        ({"name": "Median"}, [umbel.simulate]),
        ({"name": "MultiKrum", "parameters": {"faulty": 1, "kept": 3}}, [umbel.simulate, umbel.run]),
    ],
)
def test_a_hostile_silo_does_not_spoil_the_model(tmp_path: Path, strategy: dict[str, Any], starts: list[Any]) -> None:
    """A server treats all these strategies alike, so one of them runs on real silos."""
    (tmp_path / "client.py").write_text(CLIENT)
    spec = {
        "app": {"client": "client:app"},
        "strategy": strategy,
        "privacy": {"allowIndividualRelease": True},
        "seed": 0,
        "rounds": {"total": 2},
        "silos": [{"name": name, "dataset": "d"} for name in ("a", "b", "c", "d", "hostile")],
    }
    job = {"apiVersion": "umbel.dev/v1alpha1", "kind": "FederatedJob", "metadata": {"name": "odd"}, "spec": spec}
    (tmp_path / "job.yaml").write_text(yaml.safe_dump(job))
    runs = [start(tmp_path / "job.yaml", out=tmp_path / start.__name__, quiet=True) for start in starts]
    assert {run.outcome for run in runs} == {"Complete"}
    files = [run.path / "model.safetensors" for run in runs]
    np.testing.assert_allclose(load_file(files[0])["w"], 2, atol=0.5)
    assert len({file.read_bytes() for file in files}) == 1
