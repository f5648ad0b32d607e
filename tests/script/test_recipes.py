"""The reference's recipes for a library's callbacks and for an EMA that is a list, as a reader would copy them."""

import os
import re
import sys
from pathlib import Path

import numpy as np
import pytest

import umbel

from .study import Study, outcomes, result

pytestmark = [pytest.mark.frameworks, pytest.mark.process]

PAGE = Path(__file__).parents[2] / "docs/reference/scripts.md"
ROUNDING = 1e-6  # an update is a difference in float32, so even one silo's job differs from a plain run

# The tests kill this script in epoch 3, which neither the preflight nor the probe reaches.
HEAD = """
import copy
import os
import sys
from pathlib import Path

import numpy as np
import torch
from torch.nn.functional import mse_loss
from torch.utils.data import DataLoader, TensorDataset

from umbel import script

torch.manual_seed(0)
data = Path(sys.argv[1])
train, held_out = torch.from_numpy(np.load(data / "rows.npy")).float().chunk(2)
loader = DataLoader(TensorDataset(train[:, :3], train[:, 3:]), 8, shuffle=True)
model = torch.nn.Sequential(torch.nn.Linear(3, 4, bias=False), torch.nn.BatchNorm1d(4), torch.nn.Linear(4, 1))
optimizer = torch.optim.Adam(model.parameters(), lr=0.05)


def die_once_in(epoch):
    if (data / f"die-{epoch}").exists():
        (data / f"die-{epoch}").unlink()
        os._exit(1)
"""

IGNITE = """
from ignite.engine import Events, create_supervised_evaluator, create_supervised_trainer
from ignite.handlers import EarlyStopping
from ignite.metrics import Loss

max_epochs = 6
held_out_loader = DataLoader(TensorDataset(held_out[:, :3], held_out[:, 3:]), 8)
trainer = create_supervised_trainer(model, optimizer, mse_loss)
evaluator = create_supervised_evaluator(model, {"loss": Loss(mse_loss)})
# With a constant score, only the first epoch is an improvement.
stopper = EarlyStopping(int(sys.argv[2]), lambda engine: 0.0 * engine.state.metrics["loss"], trainer)


@trainer.on(Events.ITERATION_COMPLETED)
def decay(engine):
    optimizer.param_groups[0]["lr"] = 0.05 / engine.state.iteration
    die_once_in(engine.state.epoch - 1)


"""
IGNITE_END = 'np.savez("result.npz", epochs=trainer.state.epoch, **model.state_dict())\n'

LIST_EMA = '''
class ListEma:
    """Has the interface of diffusers' EMAModel, and a decay that grows with the steps."""

    def __init__(self, parameters):
        self.shadow_params = [parameter.detach().clone() for parameter in parameters]
        self.optimization_step = 0

    def step(self, parameters):
        self.optimization_step += 1
        for shadow, parameter in zip(self.shadow_params, parameters):
            shadow.lerp_(parameter.detach(), 9 / (9 + self.optimization_step))

    def copy_to(self, parameters):
        for shadow, parameter in zip(self.shadow_params, parameters):
            parameter.data.copy_(shadow)

    def store(self, parameters):
        self.stored = [parameter.detach().clone() for parameter in parameters]

    def restore(self, parameters):
        for stored, parameter in zip(self.stored, parameters):
            parameter.data.copy_(stored)


def train_one_epoch(model, ema):
    model.train()
    for x, y in loader:
        optimizer.zero_grad()
        mse_loss(model(x), y).backward()
        optimizer.step()
        ema.step(model.parameters())
        die_once_in(epoch)


@torch.no_grad()
def validate(module):
    return mse_loss(module.eval()(held_out[:, :3]), held_out[:, 3:]).item()


def validate_by_swapping():
    ema.store(model.parameters())
    ema.copy_to(model.parameters())
    loss = validate(model)
    ema.restore(model.parameters())
    return loss


epochs = 5
ema = ListEma(model.parameters())
'''
EMA_END = """
loss = validate_by_swapping()
np.savez("result.npz", loss=loss, shadow=ema.shadow_params[0], **model.state_dict())
"""
# The same training as its library's examples have it, without the recipe.
PLAIN_EMA_LOOP = "for epoch in range(epochs):\n    train_one_epoch(model, ema)\n    validate_by_swapping()\n"


def read_recipe(word: str) -> str:
    (recipe,) = (
        code for code in re.findall(r"```python\n(.*?)```", PAGE.read_text("utf-8"), re.DOTALL) if word in code
    )
    return recipe


@pytest.fixture
def study(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Study:
    monkeypatch.setenv("PYTHONPATH", f"{sys.prefix}/libraries", prepend=os.pathsep)
    monkeypatch.syspath_prepend(f"{sys.prefix}/libraries")
    return Study(tmp_path, [1])


def assert_complete(study: Study, run: umbel.Run, rounds: int) -> None:
    assert (run.outcome, outcomes(run).count("Committed")) == ("Complete", rounds)
    assert not (study.data["silo-1"] / "die-3").exists()


def write_ignite_scripts(study: Study, epochs: int) -> dict[str, np.ndarray]:
    """Returns the weights that Ignite trains in so many epochs without the recipe."""
    loop = "trainer.add_event_handler(Events.EPOCH_COMPLETED, lambda: evaluator.run(held_out_loader))\n"
    loop += f"trainer.run(loader, max_epochs={epochs})\n"
    (study.folder / "plain.py").write_text(HEAD + IGNITE + loop + IGNITE_END)
    (study.folder / "train.py").write_text(HEAD + IGNITE + read_recipe("Events") + IGNITE_END)
    return study.alone("plain.py", "{data}", "9")


def test_ignite_with_a_restart_equals_its_plain_run(study: Study) -> None:
    plain = write_ignite_scripts(study, epochs=6)
    study.mark("silo-1", "die-3")
    run = study.simulate("train.py", "{data}", "9")
    assert_complete(study, run, rounds=6)
    for name, array in run.model.items():
        np.testing.assert_allclose(array, plain[name], atol=ROUNDING, err_msg=name)


def test_ignite_stops_with_the_job_or_by_its_patience_despite_a_restart(study: Study) -> None:
    plain = write_ignite_scripts(study, epochs=5)
    capped = study.simulate("train.py", "{data}", "9", rounds={"total": 5})
    study.mark("silo-1", "die-3")
    stopped = study.run("train.py", "{data}", "4")
    for run in (capped, stopped):
        assert_complete(study, run, rounds=5)
        assert result(run.path / "silos")["epochs"] == 5
    for name, array in stopped.model.items():
        np.testing.assert_array_equal(array, capped.model[name], err_msg=name)
        np.testing.assert_allclose(array, plain[name], atol=ROUNDING, err_msg=name)


def test_a_list_ema_passes_the_probe_and_survives_a_restart(study: Study) -> None:
    recipe = read_recipe("shadow_params")
    (study.folder / "plain.py").write_text(HEAD + LIST_EMA + PLAIN_EMA_LOOP + EMA_END)
    (study.folder / "train.py").write_text(HEAD + LIST_EMA + recipe)
    (study.folder / "swap.py").write_text(
        HEAD + LIST_EMA + recipe.replace("validate(average)", "validate_by_swapping()")
    )
    plain = study.alone("plain.py", "{data}")
    loss, shadow = plain.pop("loss"), plain.pop("shadow")
    swapping = study.simulate("swap.py", "{data}")
    study.mark("silo-1", "die-3")
    restarted = study.simulate("train.py", "{data}")
    for run in (swapping, restarted):
        assert_complete(study, run, rounds=5)
        assert run.history[-1]["loss"] == pytest.approx(loss, rel=1e-4)
    np.testing.assert_equal(dict(restarted.model), dict(swapping.model))
    np.testing.assert_allclose(restarted.model["ema.0.weight"], shadow, atol=ROUNDING)
    for name, array in plain.items():
        np.testing.assert_allclose(restarted.model[f"model.{name}"], array, atol=ROUNDING, err_msg=name)


def test_a_list_ema_without_the_recipe_is_refused(study: Study) -> None:
    loop = """
for epoch in script.rounds(range(epochs), model, examples=len(train)):
    train_one_epoch(model, ema)
    script.exchange()
    script.report(len(held_out), loss=validate_by_swapping())
"""
    # The model's own BatchNorm statistics would make the probe's loss NaN.
    head = HEAD.replace("torch.nn.BatchNorm1d(4)", "torch.nn.ReLU()")
    (study.folder / "train.py").write_text(head + LIST_EMA + loop)
    run = study.simulate("train.py", "{data}")
    assert (run.outcome, run.reason.partition(":")[0]) == ("Failed", "OtherWeightsValidated")


def test_a_script_with_opacus_keeps_only_its_accountant(study: Study) -> None:
    guide = (PAGE.parents[1] / "privacy/opacus.md").read_text("utf-8")
    (call,) = re.findall(r"`(script\.rounds\(.*?\))`", guide)
    body = f"""
from opacus import PrivacyEngine

engine, epochs, rows = PrivacyEngine(accountant="rdp"), range(5), train
private, optimizer, loader = engine.make_private(
    module=model, optimizer=optimizer, data_loader=loader, noise_multiplier=1.0, max_grad_norm=1.0
)
for epoch in {call}:
    for x, y in loader:
        optimizer.zero_grad()
        mse_loss(private(x), y).backward()
        optimizer.step()
        die_once_in(epoch)
np.savez("result.npz", steps=[optimizer.state[model[0].weight]["step"], engine.accountant.history[-1][2]])
"""
    (study.folder / "train.py").write_text(HEAD.replace("torch.nn.BatchNorm1d(4)", "torch.nn.ReLU()") + body)
    study.mark("silo-1", "die-3")
    run = study.simulate("train.py", "{data}", evaluation={"everyRounds": 0})
    assert_complete(study, run, rounds=5)
    assert result(run.path / "silos")["steps"].tolist() == [20, 20]  # five epochs of 32 rows, in batches of 8
