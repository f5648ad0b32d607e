"""A Keras script with the features that are named on its command line. It dies once if its data says so."""

import os
import sys
from pathlib import Path

os.environ.setdefault("KERAS_BACKEND", "jax")

import keras
import numpy as np

from umbel import script

data, features = Path(sys.argv[1]), set(sys.argv[2:])
rates = []


def watch(epoch, logs):
    rates.append(float(model.optimizer.learning_rate))
    if epoch == 2 and "decays" in features:
        layers[0].kernel.assign(np.ones((3, 8)))
    if epoch == 2 and (data / "dies").exists():
        (data / "dies").unlink()
        os._exit(9)


keras.utils.set_random_seed(0)
rows = np.load(data / "rows.npy").astype("float32")
train, held_out = np.split(rows, 2)
layers = [keras.layers.Dense(8, "tanh", name="inner"), keras.layers.Dropout(0.1), keras.layers.Dense(1, name="head")]
if "adapted" in features:
    layers.insert(0, keras.layers.Normalization(name="scale"))
    layers[0].adapt(train[:, :3])
if "frozen" in features:
    layers.insert(1, keras.layers.BatchNormalization(name="norm"))
    layers[0].trainable = layers[1].trainable = False
model = keras.Sequential(layers, name="net")
model.compile(keras.optimizers.Adam(0.1, use_ema="ema" in features, ema_momentum=0.8), "mse")
callbacks = {
    "stopping": keras.callbacks.EarlyStopping(patience=3, restore_best_weights=True),
    "plateau": keras.callbacks.ReduceLROnPlateau(factor=0.5, patience=1),
    "unfreezes": keras.callbacks.LambdaCallback(on_epoch_end=lambda *_: setattr(layers[0], "trainable", True)),
    "ema": keras.callbacks.SwapEMAWeights(),
    "own-metric": keras.callbacks.EarlyStopping("loss"),
}
chosen = [keras.callbacks.LambdaCallback(on_epoch_begin=watch), *(callbacks[n] for n in callbacks if n in features)]
validation = (
    {"validation_split": 0.5} if "split" in features else {"validation_data": (held_out[:, :3], held_out[:, 3])}
)
rows = rows if "split" in features else train
script.attach(model, held_out=8 if "declared" in features else None, send_frozen="local" not in features)
model.fit(
    rows[:, :3], rows[:, 3], 8, 6, 0, chosen, validation_steps=1 if "uncounted" in features else None, **validation
)
named = {f"{layer.name}.{weight.name}": weight.numpy() for layer in layers for weight in layer.weights}
np.savez("result.npz", rates=rates, **named)
