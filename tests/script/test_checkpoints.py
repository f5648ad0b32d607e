"""What a script saves: its tensors, its folders in a real silo, a full disk, and damaged files."""

import contextlib
import pickle
import random
import tracemalloc
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest
from commands import umbel as command
from safetensors.numpy import load_file

from umbel.client.channel.memory import Shared
from umbel.client.channel.requests import DeclinedReply, TaskRequest, TrainingReply
from umbel.client.checked_client import CheckedClient, SiloInfo
from umbel.client.loader import load_code
from umbel.client.reporting import notices
from umbel.client.roles import SharedModel, SiloSetup
from umbel.client.storage.client_files import ClientFiles
from umbel.core.task_batch import JoinedJob
from umbel.runner.simulated import simulation_checkpoints
from umbel.script.checkpoint import KeptObjects, LoopPosition
from umbel.script.messages import JobConstants, ScriptTask
from umbel.sdk.context import Dataset
from umbel.sdk.seeding import new_secret
from umbel.tensors.layout import Layout

from .study import Study, outcomes

TASK = ScriptTask("train")
JOB = JoinedJob("uid", 0, {}, Layout.of({"w": np.zeros(1_000_000, np.float32)}), ranges={"loss": (0.0, np.inf)})


class Silo:
    """A real silo's side of counting.py, whose updates are all committed."""

    def __init__(self, study: Study, state: Path) -> None:
        self.data = study.data["silo-1"]
        self.state = state
        self.shared = Shared.create()
        setup = SiloSetup("a", state, shared=SharedModel(self.shared.working, JOB.model))
        self._code = load_code("counting.py {data}", [str(study.folder)]).join_silo(setup)
        self.app: Any = self._code.client
        self._buffers = self.shared.buffers(JOB)
        self.round = 0
        self.receipt = 0
        self.restart()

    def restart(self, uid: str = "uid") -> None:
        self.app.close()
        self.state.mkdir(exist_ok=True)
        self.files = ClientFiles(self.state, uid)
        info = SiloInfo("a", Dataset("", self.data), self.state, "counting.py")
        self._client = CheckedClient(self._code, info, JOB, self._buffers, self.files)

    def train(self) -> float | None:
        """Returns what the script has added to its weights, or None if the silo declines."""
        task = TaskRequest(
            True, self.round + 1, token=str(self.round), receipt=self.receipt, committed_round=self.round
        )
        reply = self._client.perform(task, self.files.state_for(task))
        if isinstance(reply, DeclinedReply):
            return None
        assert isinstance(reply, TrainingReply)
        self.receipt = reply.receipt
        self.round += 1
        added = self._buffers.working.view(np.float32)
        assert added.min() == added.max()
        return float(added[0])

    def folders(self) -> list[Path]:
        return list(self.state.glob("script-checkpoints/*"))


@pytest.fixture
def alone(tmp_path: Path) -> Any:
    """The link of a silo with one rank."""
    checkpoints = tmp_path / "checkpoints"
    return SimpleNamespace(rank=0, ranks=1, task=TASK, gather=lambda value: [value], checkpoints=checkpoints)


@pytest.fixture
def silo(tmp_path: Path) -> Iterator[Silo]:
    made = Silo(Study(tmp_path, [0]), tmp_path / "state")
    yield made
    made.app.close()
    made.shared.close()


@pytest.mark.process
def test_the_silo_holds_no_copy_and_keeps_three_checkpoints(silo: Silo) -> None:
    assert silo.train() == 1
    tracemalloc.start()
    try:
        assert [silo.train() for _ in range(3)] == [2, 3, 4]
        _, peak_bytes = tracemalloc.get_traced_memory()
        assert peak_bytes < JOB.model.nbytes / 4
    finally:
        tracemalloc.stop()
    assert len(silo.folders()) == 3


@pytest.mark.process
def test_a_full_disk_costs_only_its_round(silo: Silo, caplog: pytest.LogCaptureFixture) -> None:
    assert silo.train() == 1
    before = silo.folders()
    (silo.data / "full").touch()
    assert silo.train() is None
    assert f"could not be written to {silo.state}/script-checkpoints (File too large)" in caplog.text
    assert silo.folders() == before
    assert silo.train() == 2


@pytest.mark.process
def test_an_update_that_travels_does_not_count_without_its_state(tmp_path: Path) -> None:
    study = Study(tmp_path, [0])
    study.mark("silo-1", "full")
    run = study.run("counting.py", "{data}")
    assert outcomes(run)[:3] == ["Committed", "Abandoned", "Committed"]
    assert (run.model["w"] == 1 + 2 + 3 + 4).all()


@pytest.mark.process
def test_a_full_disk_leaves_the_residual_and_a_clients_state_as_they_were(tmp_path: Path) -> None:
    study = Study(tmp_path, [0])
    spec = {"rounds": 3, "compression": {"updates": "Int4"}, "evaluation": {"everyRounds": 0}}
    steady = study.run("stateful:app", **spec)
    study.mark("silo-1", "full")
    run = study.run("stateful:app", **spec)
    assert outcomes(run) == ["Committed", "Abandoned", "Committed", "Committed"]
    np.testing.assert_array_equal(run.model["w"], steady.model["w"])
    told = next(run.path.rglob(notices.FILE)).read_text()
    assert "free up disk space" in told
    assert "a new process" not in told


@pytest.mark.process
def test_a_damaged_file_is_named_and_the_remedies_work(silo: Silo, caplog: pytest.LogCaptureFixture) -> None:
    silo.train()
    silo.restart()
    (folder,) = silo.folders()
    for path in folder.iterdir():
        whole = path.read_bytes()
        path.write_bytes(whole[:-1] + bytes([whole[-1] ^ 1]))
        assert silo.train() is None
        assert f"{path} is corrupt" in caplog.text
        path.write_bytes(whole)
    assert silo.train() == 2
    for path in silo.state.glob("private-*.safetensors"):
        path.unlink()
    silo.restart()
    assert silo.train() == 1


@pytest.mark.process
def test_a_continuing_job_takes_the_checkpoint_over(silo: Silo, monkeypatch: pytest.MonkeyPatch) -> None:
    silo.train()
    monkeypatch.setenv("UMBEL_EARLIER_STATE", str(silo.state))
    monkeypatch.setenv("UMBEL_EARLIER_JOB", "uid")
    silo.state = silo.state.with_name("later")
    silo.restart("later")
    assert silo.train() == 2


@pytest.mark.process
def test_a_state_of_release_0_4_opens(silo: Silo) -> None:
    saved = {
        "position": (0, 0, False, False, 4),  # the fields of LoopPosition
        "kinds": ["ndarray"],
        "states": [np.full(10**6, 7.0)],
        "generators": {},
    }
    state = {"umbel/user/umbel/script": np.frombuffer(pickle.dumps(saved, 5), np.uint8)}
    silo.receipt = silo.files.propose(TaskRequest(True, 1, receipt=0), state)
    silo.round = 1
    assert silo.train() == 8


def test_what_kept_objects_share_they_share_after_a_restart(tmp_path: Path, alone: Any) -> None:
    by_name = {"small": np.zeros(1), "large": np.zeros(10_000)}
    flat = list(by_name.values())
    first = np.ones(3)
    objects = KeptObjects([first, by_name, flat])
    objects.saver(LoopPosition(0, 0), alone, tmp_path)()
    first += 1
    objects.restore(tmp_path, alone)
    assert flat[0] is by_name["small"]
    assert flat[1] is by_name["large"]
    assert first.tolist() == [1, 1, 1]


@pytest.mark.parametrize("was_secret", [False, True])
def test_restored_generators_become_secret_unless_they_were(tmp_path: Path, alone: Any, was_secret: bool) -> None:
    silo: Any = SimpleNamespace(**vars(alone) | {"task": ScriptTask("train", JobConstants(secret=new_secret()))})
    KeptObjects([]).saver(LoopPosition(0, 0), silo if was_secret else alone, tmp_path)()
    following = random.random()
    KeptObjects([]).restore(tmp_path, silo)
    assert (random.random() == following) == was_secret


def test_each_rank_gets_its_own_generators_back(tmp_path: Path, alone: Any) -> None:
    other = random.Random(5)
    first: Any = SimpleNamespace(**vars(alone) | {"gather": lambda own: [own, {"random": other.getstate()}]})
    KeptObjects([]).saver(LoopPosition(0, 0), first, tmp_path)()
    KeptObjects([]).restore(tmp_path, SimpleNamespace(**vars(alone) | {"rank": 1, "ranks": 2, "device": 1}))  # type: ignore[arg-type]
    assert random.random() == other.random()


@pytest.mark.frameworks
def test_tensors_come_back_as_they_were(tmp_path: Path, alone: Any) -> None:
    import torch

    values = torch.arange(120.0).view(2, 3, 4, 5)
    tensors = [
        values.to(memory_format=torch.channels_last),
        values.bfloat16(),
        values[0, 0, 0, 1],  # without axes
        values[:0],  # empty
        values[..., ::2],  # with gaps
        values[0, 0, :1, 0],  # one element, with a stride of 5
        (values * 1j).conj(),
        values > 7,
        values.to_sparse(),
    ]
    kept = [*tensors, tensors[0]]
    objects = KeptObjects([kept])
    objects.saver(LoopPosition(0, 0), alone, tmp_path)()
    objects.restore(tmp_path, alone)
    # torch lists each unpickled sparse tensor, and would warn of it at another test's `torch.load`.
    torch._utils._validate_loaded_sparse_tensors()
    torch.testing.assert_close(kept[:-1], tensors, rtol=0, atol=0)
    assert kept[0] is kept[-1] is not tensors[0]
    assert kept[0].stride() == tensors[0].stride()


@pytest.mark.frameworks
def test_the_base_of_an_inner_peft_model_stays_unless_the_job_has_it() -> None:
    import peft
    import torch

    from umbel.client.scripts.job_checks import _check_layout
    from umbel.script.errors import ScriptError
    from umbel.script.messages import LoopReached
    from umbel.script.torch_weights import TorchWeights

    adapted = peft.get_peft_model(
        torch.nn.Sequential(torch.nn.Linear(2, 2, False)), peft.LoraConfig(target_modules="0")
    )
    module = torch.nn.ModuleDict({"inner": adapted, "head": torch.nn.Linear(2, 1).requires_grad_(False)})
    base = "inner.base_model.model.0.base_layer.weight"
    new = TorchWeights(module)
    earlier = TorchWeights(module)
    assert new.description.frozen == {base}
    shapes = new.description.shapes
    _check_layout(LoopReached(1, new.description, "", {}), shapes)
    new.set((name, np.ones(shape)) for name, shape in shapes.items() if name != base)
    earlier.set((name, np.ones(shape)) for name, shape in shapes.items())
    assert dict(earlier.get()).keys() - dict(new.get()).keys() == {base}
    module.requires_grad_(True)
    assert base in dict(earlier.get())
    with pytest.raises(ScriptError, match="is trained, but is not in the job's model"):
        list(new.get())


@pytest.mark.frameworks
def test_a_stopped_simulation_goes_on_sending_its_frozen_base(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Release 0.4.0 did not recognize a peft model inside another module."""
    save = simulation_checkpoints.SimulationCheckpoints.save_if_due

    def save_and_stop(*arguments: Any) -> None:
        save(*arguments)
        raise KeyboardInterrupt

    monkeypatch.setattr(simulation_checkpoints, "EVERY_SECONDS", 0)
    monkeypatch.setattr(simulation_checkpoints.SimulationCheckpoints, "save_if_due", save_and_stop)
    with contextlib.suppress(KeyboardInterrupt):
        Study(tmp_path, [0]).simulate("inner_peft.py", "{data}")
    monkeypatch.undo()
    monkeypatch.setenv("INNER_PEFT", "1")
    command("simulate", "--resume", tmp_path / "run-0")
    model = load_file(tmp_path / "run-0/model.safetensors")
    assert model["0.bias"] == 1
    assert model["1.bias"] == 1 + 2 + 3
