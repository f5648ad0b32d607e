"""Values that user code computes from its data: class weights and other buffers."""

import contextlib
import sys
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
import yaml
from contexts import make_context
from manifests import job_manifest
from safetensors.numpy import save_file

import umbel.torch
from umbel.cli.main import run as run_command
from umbel.frameworks.torch.managed_module import ManagedModule
from umbel.privacy.dp_sgd import DpSgd
from umbel.script.loop_run import LoopRun
from umbel.script.messages import ScriptTask
from umbel.sdk.api import WrongResult
from umbel.sdk.reported_metrics import Remark

from .played_silo import PlayedSilo

pytestmark = [pytest.mark.frameworks, pytest.mark.essential]

IGNORED = "has different values for 'binary.pos_weight', 'classes.weight', which are ignored"
CLIENT = """
import torch
import umbel.torch

class Model(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.logit = torch.nn.Parameter(torch.zeros(1))
        self.loss = torch.nn.BCEWithLogitsLoss(pos_weight=torch.ones(1))

def train(model, batches):
    for labels in batches:
        model.loss(model.logit.expand(20), labels).backward()
        torch.optim.SGD(model.parameters(), lr=1).step()

loader = torch.utils.data.DataLoader(torch.ones(20), batch_size=20)
app = umbel.torch.federate(Model, train, lambda model, batches: {"loss": len(list(batches))}, lambda ctx: (loader,) * 2)
"""


class Network(torch.nn.Module):
    def __init__(self, weight: float = 1, mean: float = 0) -> None:
        super().__init__()
        self.logit = torch.nn.Parameter(torch.zeros(1))
        self.binary = torch.nn.BCEWithLogitsLoss(pos_weight=torch.full((1,), float(weight)))
        self.classes = torch.nn.CrossEntropyLoss(weight=torch.full((2,), float(weight)))
        self.norm = torch.nn.BatchNorm1d(1)
        self.register_buffer("mean", torch.tensor(float(mean)))

    def step(self) -> None:
        """From a logit of 0, one step on a positive example leads to half of ``pos_weight``."""
        self.binary(self.logit, torch.ones(1)).backward()
        self.logit.data -= self.logit.grad


class NotingSilo(PlayedSilo):
    def remark(self, about: str, text: str) -> None:
        self.remarks.add(text)

    def send(self, message: Any) -> None:
        if isinstance(message, Remark):
            self.remarks.add(message.text)


@pytest.fixture(autouse=True)
def _without_opacus(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delitem(sys.modules, "opacus", raising=False)  # another test may have imported it


def initial_model() -> dict[str, Any]:
    return {name: tensor.numpy() for name, tensor in Network().state_dict().items()}


def train_one_round(module: Network, folder: Path, model: dict[str, Any] | None = None, **task: Any) -> PlayedSilo:
    silo = NotingSilo(**task)
    silo.task, silo.checkpoints, silo.model = ScriptTask("initial"), folder, model or initial_model()
    run = LoopRun(silo)
    for _ in run.rounds(range(1), module, 10, [], 1):
        module.step()
        run.exchange({})
        run.report(10, {"loss": 1.0})
    return silo


def test_a_script_trains_with_its_own_class_weights_and_does_not_send_them(tmp_path: Path) -> None:
    module = Network(weight=19)
    silo = train_one_round(module, tmp_path)
    assert (silo.model["logit"].item(), silo.losses, silo.remarks) == (9.5, [1], set())
    assert (silo.model["binary.pos_weight"].tolist(), silo.model["classes.weight"].tolist()) == ([1], [1, 1])
    assert (module.binary.pos_weight.tolist(), module.classes.weight.tolist()) == ([19], [19, 19])


def test_with_opacus_they_must_be_constants(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "opacus", None)  # stands in for its slow import
    with pytest.raises(WrongResult, match=r"'binary\.pos_weight', 'classes\.weight'") as raised:
        train_one_round(Network(weight=19), tmp_path)
    assert raised.value.code.name == "ConstantReplaced"


@pytest.mark.parametrize(("own", "notices"), [(19, 1), (1, 0)])
def test_a_script_is_told_that_a_checkpoints_class_weights_are_ignored(tmp_path: Path, own: int, notices: int) -> None:
    silo = train_one_round(Network(weight=own), tmp_path, starts_from_file=True)
    assert silo.model["logit"].item() == own / 2
    assert [IGNORED in text for text in silo.remarks] == [True] * notices


def test_private_class_weights_come_from_the_silos_state(tmp_path: Path) -> None:
    assert train_one_round(Network(weight=19), tmp_path, local_parameters=["binary.*"]).model["logit"].item() == 0.5


def refusal(is_expected: bool) -> contextlib.AbstractContextManager[Any]:
    return pytest.raises(WrongResult, match=r"\('mean'\)") if is_expected else contextlib.nullcontext()


@pytest.mark.parametrize(("mean", "from_file", "is_refused"), [(60, False, True), (60, True, False), (0, False, False)])
def test_another_replaced_buffer_is_refused(tmp_path: Path, mean: float, from_file: bool, is_refused: bool) -> None:
    module = Network(mean=mean)
    module.norm(torch.tensor([[1.0], [5.0]]))
    with refusal(is_refused):
        assert not train_one_round(module, tmp_path, starts_from_file=from_file).remarks
    assert module.mean == 0


def test_a_replaced_buffer_that_the_training_changes_is_only_initialized(tmp_path: Path) -> None:
    module = Network(mean=60)

    def count_batch(*_: Any) -> None:
        module.mean += 1

    module.binary.register_forward_hook(count_batch)
    assert train_one_round(module, tmp_path).model["mean"] == 1


@pytest.mark.parametrize(("own", "differs"), [([250000, 0.9, 0], True), ([250001, 0.1, 1e-7], False)])
def test_a_large_value_hides_no_other_one_in_a_buffer(tmp_path: Path, own: list[float], differs: bool) -> None:
    module = Network()
    module.mean = torch.tensor(own)
    with refusal(differs):
        train_one_round(module, tmp_path, model=initial_model() | {"mean": np.float32([250000, 0.1, 0])})


def test_a_client_trains_with_its_own_class_weights_and_does_not_send_them() -> None:
    def train(module: Network, batches: Any) -> None:
        for _ in batches:
            module.step()

    loader = torch.utils.data.DataLoader(torch.zeros(1))
    app = umbel.torch.federate(Network(weight=19), train, lambda module, batches: {}, lambda ctx: (loader, loader))
    sent = app.fit(initial_model(), make_context(round=1)).parameters
    assert (sent["logit"].item(), sent["binary.pos_weight"].item()) == (9.5, 1)


@pytest.mark.parametrize(("in_file", "notices"), [(19, 1), (1, 0)])
def test_a_simulated_client_is_told_that_a_checkpoints_class_weights_are_ignored(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], in_file: int, notices: int
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("weighted.py").write_text(CLIENT)
    save_file({"logit": np.zeros(1, np.float32), "loss.pos_weight": np.float32([in_file])}, "start.safetensors")
    spec = {
        "app": {"client": "weighted:app"},
        "model": {"initial": {"from": "Checkpoint", "uri": "start.safetensors"}},
        "rounds": {"total": 2},
        "silos": [{"name": name, "dataset": name} for name in "abc"],
    }
    Path("job.yaml").write_text(yaml.safe_dump(job_manifest("weights", spec)))
    assert run_command(["simulate", "job.yaml", "--out", "run"]) == 0
    assert "".join(capsys.readouterr()).count("different values for 'loss.pos_weight', which are ignored") == notices


def test_under_dp_sgd_a_client_gets_the_jobs_class_weights() -> None:
    module = Network(weight=19)
    ManagedModule(module).load(initial_model(), make_context(dp_sgd=DpSgd(1.0, [])))
    assert module.binary.pos_weight.item() == 1


def test_virtual_clients_do_not_inherit_each_others_class_weights() -> None:
    managed = ManagedModule(Network(weight=3))
    seen = []
    for client in ("first", "first", "second"):
        module = managed.restore(client)
        managed.load(initial_model(), make_context())
        seen.append(module.binary.pos_weight.item())
        module.binary.pos_weight = torch.tensor([19.0])
        np.testing.assert_equal(managed.export_arrays(), initial_model())
    assert seen == [3, 19, 3]
