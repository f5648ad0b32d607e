"""A model that `load` has filled predicts what the trained one does."""

import os

import numpy as np
import pytest
from safetensors.numpy import save_file

import umbel

from .silo import Silo, unused

os.environ.setdefault("KERAS_BACKEND", "jax")

pytestmark = [pytest.mark.frameworks, pytest.mark.filterwarnings("default")]

X = np.random.default_rng(0).normal(100, 10, (8, 1)).astype(np.float32)
DATA = X, (X - 100) / 10


@pytest.fixture
def file(tmp_path):
    return tmp_path / "model.safetensors"


def network():
    import keras

    base = keras.Sequential([keras.layers.Dense(2, name="inner")], name="base")
    layers = [keras.Input((1,)), keras.layers.Normalization(name="scale"), base, keras.layers.Dense(1, name="out")]
    model = keras.Sequential(layers)
    model.compile(keras.optimizers.SGD(0.1), "mse")
    return model


def test_keras_with_nested_layers_and_a_normalization(file):
    def train(model, data):
        model.get_layer("scale").adapt(data[0])
        model.fit(*data, verbose=0)

    def evaluate(model, data):
        return {"loss": model.evaluate(*data, verbose=0)}

    silo = Silo(umbel.keras.federate(trained := network(), train, evaluate, lambda: (DATA, DATA)))
    silo.train()
    save_file(silo.model, file)
    (loaded := network()).predict(X, verbose=0)  # compiles it with the constants of the unadapted layer
    expected = trained.predict(X, verbose=0)
    np.testing.assert_allclose(umbel.keras.load(loaded, file).predict(X, verbose=0), expected, rtol=1e-5)

    other = Silo(umbel.keras.federate(network, train, evaluate, lambda: (DATA, DATA)))
    other.evaluate()
    other.model = silo.model
    assert other.evaluate()["loss"] == pytest.approx(np.mean((expected - DATA[1]) ** 2), rel=1e-4)


def test_keras_says_how_to_get_the_names_of_the_job(file):
    save_file({"dense_7.bias": np.zeros(1, np.float32)}, file)
    with pytest.raises(umbel.UmbelError, match=r"lacks 1 of its 1 tensors.*clear_session"):
        umbel.keras.load(network(), file)


def test_jax_keeps_the_tree_and_warns_of_a_missing_leaf(file):
    def initial():
        return {"layers": [{"w": np.ones((1, 1), np.float32)}], "shift": umbel.buffer(np.zeros(1, np.float32))}

    def train(parameters, batches):
        return {"layers": [{"w": parameters["layers"][0]["w"] * 3}], "shift": parameters["shift"] + 2}

    silo = Silo(umbel.jax.federate(initial, train, unused, lambda: (DATA, None)))
    silo.train()
    save_file(silo.model, file)
    loaded = umbel.jax.load(initial, file)
    np.testing.assert_allclose(X @ loaded["layers"][0]["w"] + loaded["shift"], 3 * X + 2, rtol=1e-6)
    save_file({"shift": silo.model["shift"]}, file)
    with pytest.warns(UserWarning, match=r"has no 'layers\.0\.w'"):
        umbel.jax.load(initial, file)


@pytest.mark.parametrize("adapter", ["torch", "lightning", "transformers"])
def test_a_torch_module_in_bfloat16(adapter, file):
    import torch

    def make():
        return torch.nn.Sequential(torch.nn.Linear(1, 2), torch.nn.BatchNorm1d(2)).bfloat16()

    inputs = torch.tensor(X).bfloat16()
    silo = Silo(
        umbel.torch.federate(trained := make(), lambda model, _: model(inputs).sum(), unused, lambda: (DATA, None))
    )
    silo.train()
    save_file(silo.model, file)
    assert torch.equal(getattr(umbel, adapter).load(make(), file).eval()(inputs), trained.eval()(inputs))
