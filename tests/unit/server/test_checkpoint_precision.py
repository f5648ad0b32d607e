"""A checkpoint in half precision does not lower the precision of the model that the app creates."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest
from safetensors.numpy import save_file

import umbel

from .test_starting_state import of_file

CLIENT = """
import numpy as np
import umbel
from umbel.sdk.api import Frozen

class SmallSteps(umbel.Client):
    def initial(self, ctx):
        return {"base": Frozen(np.ones(1, "float32")), "wide": np.zeros(1, "float32"), "half": np.zeros(1, "float16")}

    def num_examples(self, ctx):
        return 20

    def fit(self, parameters, ctx):
        return umbel.Update({**parameters, "wide": parameters["wide"].astype("float32") + 2**-14})

app = SmallSteps()
"""


def checkpoint(folder: Path, module: str, dtype: str) -> str:
    (folder / f"{module}.py").write_text(CLIENT)
    save_file({name: np.ones(1, dtype) for name in ("base", "wide", "half")}, folder / "start")
    return str(folder / "start")


@pytest.mark.parametrize("dtype", ["bfloat16", "float16"])
def test_small_updates_are_not_rounded_away(tmp_path: Path, dtype: str) -> None:
    model = {"initial": {"from": "Checkpoint", "uri": checkpoint(tmp_path, "small_steps", dtype)}}
    job = umbel.Job("small_steps:app", rounds=2, evaluation={"everyRounds": 0}, model=model)
    (tmp_path / "job.yaml").write_text(job.yaml())
    run = umbel.simulate(tmp_path / "job.yaml", out=tmp_path / "run", quiet=True)
    assert {name: array.tolist() for name, array in run.model.items()} == {"wide": [1 + 2**-13], "half": [1]}


@pytest.mark.process
async def test_the_server_widens_the_same_tensors_and_recognizes_frozen_ones(tmp_path: Path) -> None:
    found = await of_file(tmp_path, checkpoint(tmp_path, "fresh", "float16"))
    assert {t.name: t.dtype for t in found.down.tensors} == {"wide": "float32", "half": "float16"}
    assert found.down.views(found.model)["wide"].tolist() == [1]
    assert list(dict(found.down.frozen)) == ["base"]
