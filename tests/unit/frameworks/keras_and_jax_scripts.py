"""Rows of test_contract.py: scripts of Keras and JAX that keep state outside the model's weights."""

from typing import NamedTuple

import numpy as np

import umbel

from .silo import unused

EPOCHS = 4
X = np.linspace(-1, 1, 8, dtype=np.float32).reshape(4, 2)
Y = X.sum(axis=1, keepdims=True) + 1


class KerasLoop:
    """The plain script calls `train` once for each epoch."""

    def __init__(self):
        import keras

        self.model = keras.Sequential([keras.Input((2,)), keras.layers.Dense(1, kernel_initializer="ones", name="out")])
        self.model.compile(keras.optimizers.SGD(0.05), "mse", jit_compile=False)
        self.prepare(keras)

    def prepare(self, keras):
        self.callbacks = []

    def train(self, model, data, epochs=1):
        model.fit(*data, batch_size=2, shuffle=False, verbose=0, callbacks=self.callbacks, epochs=epochs)

    def train_all(self):
        for _ in range(EPOCHS):
            self.train(self.model, (X, Y))

    def plain(self):
        self.train_all()
        return dict(zip(("out.kernel", "out.bias"), self.model.get_weights(), strict=True))

    def app(self):
        return umbel.keras.federate(self.model, self.train, unused, lambda: ((X, Y), None))


class KerasFit(KerasLoop):
    """The plain script is one long `fit`."""

    def train_all(self):
        self.train(self.model, (X, Y), EPOCHS)


class CountingCallback(KerasFit):
    def prepare(self, keras):
        class WarmUp(keras.callbacks.Callback):
            steps = 0

            def on_train_batch_begin(self, batch, logs=None):
                self.steps += 1
                self.model.optimizer.learning_rate = 0.01 * self.steps

        self.callbacks = [WarmUp()]


class RateOfTrain(KerasLoop):
    def train(self, model, data):
        super().train(model, data)
        model.optimizer.learning_rate = float(model.optimizer.learning_rate) / 2


class TwoOptimizers(KerasLoop):
    """Both are built by their first step. Both have variables that do not begin at zero."""

    def prepare(self, keras):
        self.model.of_kernel, self.model.more = keras.optimizers.Nadam(0.1), [keras.optimizers.Adagrad(0.1)]

    def train(self, model, data):
        for optimizer, weight in zip([model.of_kernel, *model.more], model.weights, strict=True):
            optimizer.apply([weight - 3], [weight])


class OptimizerOutside(KerasLoop):
    """The model does not hold it. Its rate falls from the first epoch on, and its first step is in the second."""

    def prepare(self, keras):
        self.optimizer = keras.optimizers.Adam(0.4)

    def train(self, model, data):
        self.optimizer.learning_rate = rate = float(self.optimizer.learning_rate.numpy()) / 2
        if rate < 0.15:
            self.optimizer.apply([weight - 3 for weight in model.weights], model.weights)


class Unfreezing(KerasFit):
    """With JAX, a running `fit` cannot change which weights it trains. So the flag is that of a layer without weights,
    and acts through the learning rate."""

    def prepare(self, keras):
        self.model.add(layer := keras.layers.Identity())

        class Unfreeze(keras.callbacks.Callback):
            def on_train_begin(self, logs=None):
                layer.trainable = False

            def on_epoch_begin(self, epoch, logs=None):
                layer.trainable |= epoch == 1
                self.model.optimizer.learning_rate = 0.05 * layer.trainable

        self.callbacks = [Unfreeze()]


class FreezingInTurns(KerasLoop):
    def train(self, model, data):
        for weight in model.trainable_weights:
            weight.assign(weight / 2 + 1)
        model.layers[0].bias.trainable ^= True


class Trace(NamedTuple):
    """An optimizer's state, in the form that Optax uses."""

    count: object
    velocity: object


class JaxMomentum:
    def __init__(self):
        import jax.numpy as jnp

        state = (Trace(jnp.zeros((), "int32"), {"w": jnp.zeros(2)}), ())

        def train(parameters, batches):
            nonlocal state
            old = state[0]
            state = (new := Trace(old.count + 1, {"w": 0.9 * old.velocity["w"] + parameters["w"] - 3}), ())
            old.velocity["w"].delete()  # as a step does that donates its arguments
            return {"w": parameters["w"] - 0.1 / new.count * new.velocity["w"]}

        self.train, self.first = train, {"w": np.ones(2, np.float32)}

    def plain(self):
        parameters = self.first
        for _ in range(EPOCHS):
            parameters = self.train(parameters, None)
        return parameters

    def app(self):
        return umbel.jax.federate(self.first, self.train, unused, lambda: ((X, Y), None))


SCRIPTS = {
    "Keras, a callback that counts": CountingCallback,
    "Keras, train sets the rate": RateOfTrain,
    "Keras, two more optimizers": TwoOptimizers,
    "Keras, an optimizer outside the model": OptimizerOutside,
    "Keras, a callback unfreezes": Unfreezing,
    "Keras, train freezes in turns": FreezingInTurns,
    "JAX, an optimizer's state outside the tree": JaxMomentum,
}
