"""Habits that are harmless in a plain script, but matter once the script is called in each round and in each silo."""

import os

import numpy as np
import pytest
import torch
from sklearn.base import clone
from sklearn.linear_model import LogisticRegression, RidgeClassifier, SGDClassifier
from torch.utils.data import DataLoader

import umbel
from umbel.sdk.api import WrongResult

from .silo import Silo

os.environ.setdefault("KERAS_BACKEND", "jax")

pytestmark = [pytest.mark.frameworks, pytest.mark.filterwarnings("ignore")]

X = np.random.default_rng(0).normal(size=(24, 2))
Y = (X[:, 0] > 0.5).astype(int)


def fednova(app, epochs=1, **parameters):
    return Silo(app, strategy="FedNova", strategy_parameters=parameters, config={"epochs": epochs}, state={})


def said(silo):
    return " ".join(remark.text for remark in silo.counter.report.remarks)


def torch_app(kind=torch.optim.SGD, kept=False, decay=1.0, **options):
    module = torch.nn.ParameterDict({"w": torch.ones(1)})
    lasting = kind(module.parameters(), lr=0.1, **options) if kept else None

    def train(model, batches):
        optimizer = lasting or kind(model.parameters(), lr=0.1, **options)
        for _ in batches:
            optimizer.zero_grad()
            model["w"].backward()
            optimizer.step()
            optimizer.param_groups[0]["lr"] *= decay

    return umbel.torch.federate(module, train, lambda m, _: {}, lambda: (DataLoader(range(4)), None))


@pytest.mark.parametrize(
    ("script", "job", "notice"),
    [
        ({}, {"epochs": 2}, ""),
        ({"momentum": 0.9}, {"momentum": 0.9}, ""),
        ({}, {"mu": 1, "clientLearningRate": 0.1}, ""),
        ({}, {"mu": 1, "clientLearningRate": 0.5}, "clientLearningRate to 0.1"),
        ({"momentum": 0.9}, {}, "momentum to 0.9"),
        ({}, {"momentum": 0.9}, "momentum to 0"),
        ({"momentum": 0.9, "nesterov": True}, {"momentum": 0.9}, "Nesterov"),
        ({"momentum": 0.9, "kept": True}, {"momentum": 0.9}, "once in each round"),
        ({"momentum": 0.9}, {"momentum": 0.9, "epochs": 2}, "once in each round"),
        ({"kind": torch.optim.Adam}, {}, "uses Adam"),
        ({"decay": 0.5}, {}, "changes within a round"),
    ],
)
def test_fednova_says_if_the_optimizer_is_not_the_one_that_it_assumes(script, job, notice):
    silo = fednova(torch_app(**script), **job)
    silo.train()
    silo.train()
    assert notice in said(silo) if notice else not said(silo)


def keras_app(adapts=False, compiles=False, **options):
    import keras

    model = keras.Sequential([keras.Input((2,)), keras.layers.Normalization(name="scale"), keras.layers.Dense(1)])
    model.compile(keras.optimizers.SGD(0.1, **options), "mse", run_eagerly=True)

    def train(model, data):
        if adapts:
            model.get_layer("scale").adapt(data[0])
        if compiles:
            model.compile(keras.optimizers.SGD(0.1), "mse", run_eagerly=True)
        model.fit(*data, batch_size=6, verbose=0)

    return umbel.keras.federate(model, train, lambda m, _: {}, lambda: ((X, Y), None))


@pytest.mark.parametrize(
    ("script", "steps"),
    [({}, 8), ({"compiles": True}, 8), ({"gradient_accumulation_steps": 2}, 4), ({"momentum": 0.9}, 8)],
)
def test_fednova_gets_the_steps_of_a_keras_fit_on_arrays(script, steps):
    silo = fednova(keras_app(**script), epochs=2, momentum=script.get("momentum", 0))
    assert [silo.train().done, silo.train().done] == [steps, steps]
    assert not said(silo)


def test_fednova_checks_the_momentum_of_keras():
    (silo := fednova(keras_app(momentum=0.9))).train()
    assert "momentum to 0.9" in said(silo)


@pytest.mark.parametrize("private", [(), ("scale.*",)])
def test_a_normalization_that_cannot_be_pooled_gets_a_notice_unless_it_is_private(private):
    (silo := Silo(keras_app(adapts=True), local_parameters=private, single_updates=True)).train()
    assert silo.notices == ([] if private else ["adapted"])


def sklearn_app(model, classes=(0, 1)):
    return umbel.sklearn.federate(
        model, lambda m, data: m.fit(*data), lambda m, _: {}, lambda: ((X, Y), None), features=2, classes=classes
    )


def test_fednova_says_if_it_cannot_see_the_steps():
    (silo := fednova(sklearn_app(SGDClassifier()), epochs=2)).train()
    assert silo.notices == ["local solver", "unseen steps"]  # the default learning rate changes with each step


@pytest.mark.parametrize("model", [LogisticRegression(solver="liblinear"), RidgeClassifier()])
def test_an_estimator_that_ignores_the_global_model_is_refused(model):
    with pytest.raises(WrongResult) as raised:
        Silo(sklearn_app(model)).train()
    assert raised.value.code.name == "NoWarmStart"


def test_balanced_class_weights_train_as_in_the_plain_script():
    model = SGDClassifier(class_weight="balanced", random_state=0)
    (silo := Silo(sklearn_app(model))).train()
    np.testing.assert_allclose(silo.model["coef_"], clone(model).fit(X, Y).coef_)


def test_a_silo_may_lack_a_class_that_has_a_weight():
    (silo := Silo(sklearn_app(LogisticRegression(class_weight={1: 3, 2: 5}), classes=(0, 1, 2)))).train()
    plain = LogisticRegression(class_weight={1: 3}).fit(X, Y)
    np.testing.assert_allclose(np.diff(silo.model["coef_"][:2], axis=0), plain.coef_)


@pytest.mark.parametrize(
    ("kind", "options"),
    [
        ("EarlyStopping", {"monitor": "val_loss", "patience": 1, "min_delta": 10}),
        ("WeightAveraging", {}),
        ("StochasticWeightAveraging", {"swa_lrs": 0.05, "swa_epoch_start": 2}),
    ],
)
def test_a_lightning_callback_that_is_made_once_acts_like_a_new_one(kind, options):
    import lightning.pytorch as pl

    class Square(pl.LightningModule):
        def __init__(self):
            super().__init__()
            self.w = torch.nn.Parameter(torch.ones(()))

        def training_step(self, batch):
            return self.w**2

        def validation_step(self, batch):
            self.log("val_loss", self.w**2)

        def configure_optimizers(self):
            return torch.optim.SGD(self.parameters(), lr=0.1)

    def trained(callback):
        quiet = {"logger": False, "enable_progress_bar": False, "enable_model_summary": False}
        app = umbel.lightning.federate(
            Square,
            lambda: pl.Trainer(max_epochs=3, callbacks=[callback()], **quiet),
            lambda: (DataLoader(range(1)), DataLoader(range(1))),
        )
        silo = Silo(app, rounds=2)
        result = silo.train(), silo.train(), silo.model["w"].item()
        silo.model = {"w": np.array(3, np.float32)}
        assert silo.evaluate() == {"loss": 9}  # that of the global model, and not of the silo's average
        return result

    kept = getattr(pl.callbacks, kind)(**options)
    assert trained(lambda: kept) == trained(lambda: type(kept)(**options))
