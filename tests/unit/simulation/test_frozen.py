"""A simulated model says which frozen weights it was trained with, as a real one does."""

from pathlib import Path

import pytest

import umbel
from umbel.errors import UmbelError

CLIENT = """
import umbel
from umbel.sdk.api import Frozen

class Random(umbel.Client):
    def initial(self, ctx):
        return {"base": Frozen(ctx.generator.random(2)), "head": ctx.generator.random(2)}

    def num_examples(self, ctx):
        return 20

    def fit(self, parameters, ctx):
        return umbel.Update({"head": parameters["head"] + 1})

app = Random()
"""


def test_a_job_starts_from_it_only_with_the_same_ones(tmp_path: Path) -> None:
    (tmp_path / "random_base.py").write_text(CLIENT)

    def simulate(name: str, **spec: object) -> umbel.Run:
        job = umbel.Job("random_base:app", rounds=1, evaluation={"everyRounds": 0}, **spec)
        (tmp_path / "job.yaml").write_text(job.yaml())
        return umbel.simulate(tmp_path / "job.yaml", out=tmp_path / name, quiet=True)

    model = {"initial": {"from": "Checkpoint", "uri": str(simulate("first").path / "model.safetensors")}}
    assert simulate("same", model=model).outcome == "Complete"
    with pytest.raises(UmbelError, match=r"spec\.model\.initial: this silo's frozen weights .* 'base'"):
        simulate("other", model=model, seed=1)
