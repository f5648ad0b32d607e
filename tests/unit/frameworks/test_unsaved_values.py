"""A value that the training changes, and that is not carried over rounds, is named in the first round."""

import os

import numpy as np
import pytest
import torch

import umbel

from .framework_scripts import HuggingFace
from .silo import Silo, unused
from .stateful_scripts import federated
from .torch_scripts import ROWS, Net

os.environ.setdefault("KERAS_BACKEND", "jax")

pytestmark = [pytest.mark.frameworks, pytest.mark.filterwarnings("ignore")]


@pytest.mark.parametrize(("declared", "names"), [(False, {"ema", "ema.updates"}), (True, {"ema.updates"})])
def test_a_second_torch_module(declared, names):
    ema, teacher = torch.nn.Linear(1, 1), torch.nn.Linear(1, 1)
    ema.updates = 0

    def train(model, batches):
        ema.weight.data += teacher.eval().weight.data
        ema.updates += 1

    silo = Silo(federated(train, keep=[ema] if declared else []), state={})
    silo.train()
    assert set(silo.notices) == {f"variable {name}" for name in names}


def test_the_numbers_and_variables_around_a_keras_model():
    import keras

    model, beta, calls = keras.Sequential([keras.Input((2,)), keras.layers.Dense(1)]), keras.Variable(0.0), 0
    model.gamma = 0

    def train(model, data):
        nonlocal calls
        calls = model.gamma = calls + 1
        beta.assign(calls)

    silo = Silo(umbel.keras.federate(model, train, unused, lambda: ((np.eye(2),) * 2, None)), state={})
    silo.train()
    assert any("has changed model.gamma, beta, calls, which" in remark.text for remark in silo.counter.report.remarks)


def test_the_settings_of_a_keras_layer():
    import keras

    def train(model, data):
        model.layers[0].momentum *= 0.9
        model.layers[0].beta_regularizer.l2 *= 3

    model = keras.Sequential([keras.Input((2,)), keras.layers.BatchNormalization(beta_regularizer="l2", name="norm")])
    silo = Silo(umbel.keras.federate(model, train, unused, lambda: ((np.eye(2),) * 2, None)), state={})
    silo.train()
    assert any(
        "changed norm.momentum, norm.beta_regularizer.l2," in remark.text for remark in silo.counter.report.remarks
    )


def test_a_subclass_of_trainer_evaluates_at_the_step_of_the_plain_script(tmp_path, monkeypatch):
    from transformers import Trainer

    class Annealing(Trainer):
        def compute_loss(self, model, *arguments, **named):
            self.calls += 1
            steps["training" if model.training else "evaluation"].append(self.state.global_step)
            return super().compute_loss(model, *arguments, **named)

    def trainer(model, data):
        made = Annealing(model, HuggingFace("linear").trainer(model, data).args, train_dataset=ROWS)
        made.calls = 0
        return made

    monkeypatch.chdir(tmp_path)
    steps = {"training": [], "evaluation": []}
    silo = Silo(umbel.transformers.federate(Net, trainer, lambda: (ROWS, ROWS)), rounds=2, state={})
    for _ in range(2):
        silo.train()
        assert silo.notices == ["variable Annealing.calls"]
        silo.evaluate()
        assert steps["evaluation"][-1] == len(steps["training"])


def test_the_search_for_variables_does_not_ask_an_object_for_attributes_that_it_lacks():
    class Settings:
        __slots__ = ()

        def __getattr__(self, name):
            return {"bias": 3.0}[name]

    def train(model, batches):
        model.bias.data.fill_(settings.bias)

    settings = Settings()
    silo = Silo(umbel.torch.federate(torch.nn.Linear(1, 1), train, unused, lambda: ([torch.ones(2, 1)], None)))
    silo.train()
    assert silo.model["bias"] == 3
