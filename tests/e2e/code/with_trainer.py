"""A trainer with momentum. Of those that `attach` takes, Keras on JAX starts fastest."""

import os
import sys

os.environ["KERAS_BACKEND"] = "jax"
# Keras imports these if they are installed, which takes most of a journey's time.
sys.modules.update(dict.fromkeys(("matplotlib", "pandas", "scipy.signal", "sklearn", "torch")))

import keras  # noqa: E402
import problem  # noqa: E402

from umbel import script  # noqa: E402

data, epochs, rate, *options = sys.argv[1:]
train, held_out = problem.halves(data, script.data())
layers = [keras.layers.Dense(1, kernel_initializer="zeros", name="line")]
if "frozen" in options:  # this layer passes its input on unchanged
    layers.insert(0, keras.layers.Dense(1, kernel_initializer="ones", trainable=False, name="backbone"))
model = keras.Sequential([keras.Input([1]), *layers])
model.compile(keras.optimizers.SGD(float(rate), momentum=0.5), "mse")


class Events(keras.callbacks.Callback):
    def on_epoch_begin(self, epoch, logs=None):
        self.round = epoch + 1
        problem.begin_round(data, self.round)

    def on_test_batch_begin(self, batch, logs=None):
        problem.reach(data, f"validation-{self.round}")


script.attach(model, send_frozen="frozen" not in options)
model.fit(
    train[:, :1],
    train[:, 1],
    batch_size=len(train) // 2,
    epochs=int(epochs),
    validation_data=(held_out[:, :1], held_out[:, 1]),
    callbacks=[Events()],
    verbose=0,
)
