"""A checkpoint in half precision does not lower the precision of the model that the app creates."""

from pathlib import Path
from typing import Any

import numpy as np
import pytest
from safetensors.numpy import save_file

import umbel
from umbel.common.contracts.continued_job import JOB_VARIABLE, STATE_VARIABLE
from umbel.core.coordinator import Coordinator
from umbel.core.global_model import GlobalModel
from umbel.server.starting_state import starting_state
from umbel.server.storage.checkpoint_store import CheckpointError, CheckpointStore
from umbel.tensors.frozen import digest
from umbel.tensors.layout import Layout

from .starting import of_file
from .stopped_clock import StoppedClock, job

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
    small = umbel.Job("small_steps:app", rounds=2, evaluation={"everyRounds": 0}, model=model)
    (tmp_path / "job.yaml").write_text(small.yaml())
    run = umbel.simulate(tmp_path / "job.yaml", out=tmp_path / "run", quiet=True)
    assert {name: array.tolist() for name, array in run.model.items()} == {"wide": [1 + 2**-13], "half": [1]}


@pytest.mark.process
async def test_the_server_widens_the_same_tensors_and_recognizes_frozen_ones(tmp_path: Path) -> None:
    found = await of_file(tmp_path, checkpoint(tmp_path, "fresh", "float16"))
    assert {t.name: t.dtype for t in found.down.tensors} == {"wide": "float32", "half": "float16"}
    assert found.down.views(found.model)["wide"].tolist() == [1]
    assert list(dict(found.down.frozen)) == ["base"]


@pytest.mark.process
@pytest.mark.parametrize(
    ("dtypes", "local", "more"),
    [
        ({"base": "float16", "wide": "float16", "half": "float16"}, [], {}),  # as 0.2.0 stored it
        ({"base": "float16", "wide": "float16"}, ["half"], {"server": {"spool": "Encrypted"}}),
        ({"wide": "float32"}, ["half"], {"server": {"spool": "Encrypted"}}),
        ({"base": "float16", "wide": "bfloat16", "half": "float16"}, [], {}),  # from another file
    ],
)
async def test_a_continued_job_keeps_its_precision(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: Any, dtypes: dict[str, str], local: list[str], more: Any
) -> None:
    initial = {"from": "Checkpoint", "uri": checkpoint(tmp_path, "client", "float16")}
    first = job(model={"initial": initial, "localParameters": local}, **more)
    arrays = {name: np.full(1, 3, dtype) for name, dtype in dtypes.items()}
    layout = Layout.of(arrays).with_frozen({} if "base" in arrays else {"base": digest(np.ones(1, "float32"))})
    layout.pack(arrays, model := layout.empty())
    state = Coordinator(first, GlobalModel(first, layout, model), None, StoppedClock(), epoch=1, members=None).state()
    CheckpointStore(tmp_path / "earlier/checkpoints", "earlier").save(0, model, layout, {}, state)
    monkeypatch.setenv(STATE_VARIABLE, str(tmp_path / "earlier"))
    monkeypatch.setenv(JOB_VARIABLE, "earlier")
    later = first.model_copy(update={"spec": first.spec.model_copy(update={"continue_from": "earlier"})})
    store = CheckpointStore(tmp_path / "own/checkpoints", "own")

    if dtypes["wide"] == "bfloat16":
        with pytest.raises(CheckpointError, match="has a different model"):
            await starting_state(later, store, [str(tmp_path)])
        return
    for _ in ("start", "restart"):
        found = await starting_state(later, store, [str(tmp_path)])
        assert (found.down, found.model.tobytes()) == (layout, model.tobytes())
    assert ("half precision" in capsys.readouterr().err) == (dtypes["wide"] == "float16")
