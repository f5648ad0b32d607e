"""What a script sets up at its first step is there in each round, although its counters go on."""

import numpy as np
import pytest
import torch

import umbel

from . import trainer_scripts as scripts
from .framework_scripts import HuggingFace, Lightning
from .silo import Silo, unused
from .torch_scripts import ROUNDS

pytestmark = [pytest.mark.frameworks, pytest.mark.filterwarnings("ignore")]


@pytest.fixture(autouse=True)
def _in_a_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def mask(model, **_):
    model.head.weight.register_hook(torch.zeros_like)


def at_step_0(event, act):
    def hook(self, args, state, control, **named):
        if state.global_step == 0:
            act(args=args, **named)

    return lambda: scripts.with_callback(HuggingFace, type("Once", (), {event: hook}))


class Once:
    batches = 0

    def on_train_batch_start(self, trainer, module, *_):
        if self.batches == 0:
            mask(module)
        self.batches += 1


SCRIPTS = {
    "decay": at_step_0("on_step_begin", lambda optimizer, **_: optimizer.param_groups[0].update(weight_decay=0.5)),
    "clipping": at_step_0("on_epoch_begin", lambda args, **_: setattr(args, "max_grad_norm", 0.1)),
    "mask": at_step_0("on_step_begin", mask),
    "frozen": at_step_0("on_train_begin", lambda model, **_: model.backbone.requires_grad_(False)),
    "Lightning": lambda: Lightning(scripts.own(Once)),
}


@pytest.mark.parametrize("name", SCRIPTS)
def test_a_callback_sets_up_each_new_trainer(name):
    script = SCRIPTS[name]()
    silo = Silo(script.app(), rounds=ROUNDS, state={})
    for _ in range(ROUNDS):
        silo.app = script.app()
        silo.train()
    for tensor, values in script.plain().items():
        np.testing.assert_allclose(silo.model[tensor], values, atol=1e-6)
    assert silo.notices == ([] if name == "frozen" else ["Once sets up"])


def stop(control):
    control.should_training_stop = True


class Direct:
    def on_step_end(self, args, state, control, **_):
        control.should_training_stop = state.global_step >= 3


class ByHelper:
    def on_step_end(self, args, state, control, **_):
        if state.global_step >= 3:
            stop(control)


@pytest.mark.parametrize("kind", [Direct, ByHelper])
def test_a_callback_that_stops_counts_the_steps_of_its_round_with_a_notice(kind):
    silo = Silo(scripts.with_callback(HuggingFace, kind).app(), rounds=ROUNDS, state={})
    for _ in range(2):
        assert silo.train().done == 3
    assert silo.notices == [f"{kind.__name__} begins again"]


def stop_lightning(trainer):
    trainer.should_stop = True


class Budget:
    batches = 0

    def on_train_batch_end(self, trainer, *_):
        self.batches += 1
        if self.batches >= 3:
            stop_lightning(trainer)


def test_a_lightning_callback_that_has_stopped_a_round_begins_again():
    silo = Silo(Lightning(scripts.own(Budget)).app(), rounds=ROUNDS, state={})
    assert [silo.train().done for _ in range(2)] == [3, 3]
    assert silo.notices == ["Budget begins again"]


@pytest.mark.parametrize("make", [lambda: torch.zeros(1), lambda: np.zeros(1), lambda: {0: 0.0}, dict])
def test_a_new_process_fills_its_variable_again(make):
    def app():
        model, factors = torch.nn.ParameterDict({"w": torch.zeros(1)}), make()
        model.steps = 0

        def train(model, batches):
            if model.steps == 0:
                factors[0] = 2.0
            model.steps += 1
            model["w"].data += factors[0]

        return umbel.torch.federate(model, train, unused, lambda: ([0], None), num_examples=len)

    silo = Silo(app(), state={})
    for _ in range(2):
        silo.app = app()
        silo.train()
    assert silo.model["w"] == 4
    assert "attribute steps" in silo.notices
