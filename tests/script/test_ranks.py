"""A script with its own DistributedDataParallel or with a trainer, on the ranks of its silo.

Each process needs seconds to import torch. So there are few whole jobs, and in the other tests torch's fake process
group stands in for rank 0.
"""

import json
import os
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest import mock

import numpy as np
import pytest
from commands import umbel as command
from safetensors.numpy import load_file

from umbel.script.client_link import ClientLink
from umbel.script.connection import ScriptConnection
from umbel.script.errors import ScriptError
from umbel.script.messages import JobConstants, LoopReached, ModelDescription, Nothing, RankPlace, ScriptTask, Validated

from .study import Study

pytestmark = pytest.mark.frameworks

REACHED = LoopReached(40, ModelDescription({}, []), "train.py", {})


def test_two_ranks_train_the_model_of_one(tmp_path: Path) -> None:
    study, words = Study(tmp_path, [1]), ("with_ddp.py", "{data}")
    expected = study.alone(*words)
    command(
        "run", study.manifest(*words), f"--data=silo-1={study.data['silo-1']}", "--ranks=2", "--out", tmp_path / "r"
    )
    model = load_file(tmp_path / "r/model.safetensors")
    assert model.keys() == expected.keys()
    for name, array in model.items():
        np.testing.assert_allclose(array, expected[name], atol=1e-5, err_msg=name)


def on_two_ranks(study: Study, framework: str, out: Path, **spec: Any) -> tuple[dict[str, Any], list[Any]]:
    """Returns the model of trainer_ranks.py, and the records of its rounds."""
    manifest = study.manifest("trainer_ranks.py", "{data}", framework, **spec)
    command("run", manifest, f"--data=silo-1={study.data['silo-1']}", "--ranks=2", "--out", out)
    records = [json.loads(line) for line in next(out.rglob("history.jsonl")).read_text().splitlines()]
    return load_file(out / "model.safetensors"), records


@pytest.mark.filterwarnings("ignore")  # the frameworks' own
@pytest.mark.parametrize("framework", ["lightning", "transformers"])
def test_a_trainer_on_two_ranks_has_the_same_bits_although_one_dies(tmp_path: Path, framework: str) -> None:
    study = Study(tmp_path, [1])
    plain = study.alone("trainer_ranks.py", "{data}", framework)
    steady, _ = on_two_ranks(study, framework, tmp_path / "steady")
    np.testing.assert_allclose(steady["layer.weight"], plain["weight"], atol=1e-5)  # one rank adds in another order
    study.mark("silo-1", "dies")
    (steps := study.data["silo-1"] / "steps-1").unlink()
    model, records = on_two_ranks(study, framework, tmp_path / "restarted")
    assert [record["outcome"] == "Committed" for record in records[:5]] == [True, True, False, True, True]
    np.testing.assert_equal(model, steady)
    assert len(steps.read_text()) == 4 + 1  # an epoch has one step, and only the open one was trained again
    assert records[4]["evaluate"]["loss"] == pytest.approx(plain["loss"], rel=1e-3)
    assert records[4]["examples"] == 32


@pytest.mark.parametrize("framework", ["lightning", "transformers"])
def test_at_a_deadline_a_trainers_ranks_stop_after_the_same_step(tmp_path: Path, framework: str) -> None:
    study = Study(tmp_path, [1])
    study.mark("silo-1", "long")
    rounds = {"total": 4, "timeoutSeconds": 600, "graceSeconds": 599}
    model, records = on_two_ranks(study, framework, tmp_path / "run", rounds=rounds)
    for record in records[:4]:
        assert (record["outcome"], record["partial"]) == ("Committed", 1)
        assert record["evaluate"]["loss"] > 0
    with np.load(study.data["silo-1"] / "rank-0.npz") as first, np.load(study.data["silo-1"] / "rank-1.npz") as second:
        assert first["steps"] == second["steps"] >= 4
        np.testing.assert_equal([first["weight"], second["weight"]], [model["layer.weight"]] * 2)


@pytest.fixture
def link() -> Iterator[ClientLink]:
    """That of rank 1."""
    from umbel.script.rank_link import RankLink

    ours, theirs = socket.socketpair()
    with ours, theirs, mock.patch.dict(os.environ):
        yield RankLink(ScriptConnection(theirs), RankPlace(rank=1, size=2, local=1, host="127.0.0.1", port=0))


@pytest.fixture
def group() -> Iterator[None]:
    import torch
    from torch.testing._internal.distributed.fake_pg import FakeStore

    torch.distributed.init_process_group("fake", rank=1, world_size=2, store=FakeStore())
    yield
    torch.distributed.destroy_process_group()


@pytest.mark.filterwarnings("ignore")  # Lightning's own
@pytest.mark.parametrize(
    ("gpus", "tasks_per_node", "local", "devices", "local_rank"),
    [(0, "", 3, 4, 3), (4, "", 3, 4, 3), (0, "2(x2)", 1, 2, 1), (1, "2(x2)", 1, 1, 0), (2, "2(x2)", 1, 2, 1)],
    ids=["pod", "pod with GPUs", "Slurm", "Slurm with a GPU for each task", "Slurm without gpu-bind"],
)
def test_the_manuals_recipe_gives_lightning_the_last_of_four_ranks(
    gpus: int, tasks_per_node: str, local: int, devices: int, local_rank: int
) -> None:
    """A number stands in for the GPUs, and variables for `srun`."""
    import lightning

    from umbel.script import rank_link

    slurm = {"SLURM_NTASKS": "4", "SLURM_NODEID": "1", "SLURM_STEP_TASKS_PER_NODE": tasks_per_node}
    ours, theirs = socket.socketpair()
    with ours, theirs, mock.patch.dict(os.environ, slurm if tasks_per_node else {}):
        with mock.patch.object(rank_link, "visible_gpus", return_value=gpus):
            rank_link.RankLink(
                ScriptConnection(theirs), RankPlace(rank=3, size=4, local=local, host="127.0.0.1", port=0)
            )
        assert int(os.environ["LOCAL_WORLD_SIZE"]) == devices
        trainer = lightning.Trainer(accelerator="cpu", devices=devices, num_nodes=4 // devices, logger=False)
        assert (trainer.world_size, trainer.global_rank, trainer.local_rank) == (4, 3, local_rank)
        assert os.environ.get("SLURM_NTASKS", "4") == "4"


def first_rank_says(call: str, examples_or_stopped: float, loss: float = 0) -> Any:
    """Fakes the row that rank 0 sends. ``call``: a name of `RankCall`."""
    from umbel.script.rank_link import CALLS, RankCall

    values = [CALLS.index(RankCall[call]), examples_or_stopped, loss]
    return mock.patch("torch.distributed.all_gather", lambda rows, own, group: rows[0].copy_(own.new_tensor(values)))


def test_a_script_that_does_not_use_the_ranks_is_refused(link: ClientLink) -> None:
    with pytest.raises(ScriptError, match="the silo has 2 ranks, but the script does not use them"):
        link.answer(REACHED)


def test_a_script_that_has_started_other_ranks_is_refused(group: None) -> None:
    ours, theirs = socket.socketpair()
    with ours, theirs, pytest.raises(ScriptError, match="has started other ranks"):
        ClientLink(ScriptConnection(theirs)).answer(REACHED)


def test_ranks_stop_together_and_have_to_report_the_same(link: ClientLink, group: None) -> None:
    link.task = ScriptTask("evaluate", JobConstants(metrics=["loss"]))
    for stopped in (False, True):
        with first_rank_says("STEPS", stopped):
            assert link.is_stopped() == stopped
    with first_rank_says("REPORT", 20, loss=0.5):
        with pytest.raises(ScriptError, match="the ranks pass different values to `report`"):
            link.answer(Validated(20, {"loss": 0.6}))
        with pytest.raises(ScriptError, match="rank 0 is in `report`, but rank 1 has skipped `report`"):
            link.answer(Nothing())
