"""JAX and Keras train parameters of two bytes, and hand them over as such."""

import os

import numpy as np
import pytest

from umbel import Context
from umbel.client.initial import make

os.environ.setdefault("KERAS_BACKEND", "jax")

pytestmark = [pytest.mark.frameworks, pytest.mark.filterwarnings("default")]

BATCHES = [(np.ones((2, 1), np.float32), np.ones((2, 1), np.float32))]


def in_jax(dtype):
    import jax

    import umbel.jax

    def train(tree, batches):
        for _ in batches:
            tree = {"w": tree["w"] - 0.25 * jax.grad(lambda w: ((w - 1) ** 2).sum())(tree["w"])}
        return tree

    return umbel.jax.federate({"w": jax.numpy.zeros(1, dtype)}, train, lambda *_: {}, lambda: (BATCHES, None))


def in_keras(dtype):
    import keras

    import umbel.keras

    def network():
        line = keras.layers.Dense(1, use_bias=False, kernel_initializer="zeros", dtype=dtype)
        made = keras.Sequential([keras.Input((1,)), line])
        made.compile(keras.optimizers.SGD(0.25), "mse")
        return made

    def train(model, batches):
        for x, y in batches:
            model.train_on_batch(x, y)

    return umbel.keras.federate(network, train, lambda *_: {}, lambda: (BATCHES, None))


@pytest.mark.parametrize("dtype", ["bfloat16", "float16"])
@pytest.mark.parametrize("federated", [in_jax, in_keras])
def test_one_step_goes_half_of_the_way(federated, dtype):
    app = federated(dtype)
    first = make(app, 0, {}).arrays
    assert [array.dtype.name for array in first.values()] == [dtype]
    (trained,) = app.fit(first, Context(round=1)).parameters.values()
    assert (trained.dtype.name, trained.item()) == (dtype, 0.5)
