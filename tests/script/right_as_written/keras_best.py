"""The rate of the third epoch is too high, so Keras stops, and restores its best weights."""

import os

os.environ.setdefault("KERAS_BACKEND", "jax")

import keras
from regression import arrays

from umbel import script

x, y, x_test, y_test = arrays()
model = keras.Sequential([keras.Input((3,)), keras.layers.Dense(1, use_bias=False, kernel_initializer="zeros")])
model.compile(keras.optimizers.SGD(), "mse", metrics=["mae", keras.metrics.RootMeanSquaredError()])
callbacks = [
    keras.callbacks.LearningRateScheduler(lambda epoch: 0.1 if epoch < 2 else 5.0),
    keras.callbacks.EarlyStopping(patience=1, restore_best_weights=True),
]
script.attach(model)
model.fit(x, y, batch_size=len(y), epochs=5, validation_data=(x_test, y_test), callbacks=callbacks)
model.save("model.keras")
