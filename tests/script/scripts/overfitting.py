"""A trainer whose one weight rises by 0.5 in each of five epochs. The held-out rows are at 1, so epoch 2 is the best.

If its data has the file `evict`, it dies once in epoch 4 and loses its files, as with a pod. The other arguments name
the framework, and what the script does.
"""

import os
import shutil
import sys
from pathlib import Path

import numpy as np

from umbel import script

data, framework, features = Path(sys.argv[1]), sys.argv[2], set(sys.argv[3:])
loads_best = "best" in features
validates = "unvalidated" not in features


def begin_epoch(number):
    if number == 4 and (data / "evict").exists():
        (data / "evict").unlink()
        shutil.rmtree("out")
        os._exit(9)


def with_transformers():
    import torch
    import transformers

    class Level(torch.nn.Module):
        def __init__(self):
            super().__init__()
            self.level = torch.nn.Parameter(torch.zeros(1))

        def forward(self, labels):
            return {"loss": (self.level - labels).abs().mean()}

    class Epochs(transformers.TrainerCallback):
        def on_epoch_begin(self, args, state, control, **_):
            begin_epoch(state.global_step + 1)

    strategy = "epoch" if validates else "no"
    settings = {"eval_strategy": strategy, "save_strategy": strategy, "load_best_model_at_end": loads_best}
    settings |= {"optim": "sgd", "learning_rate": 0.5, "lr_scheduler_type": "constant", "max_grad_norm": 0}
    arguments = transformers.TrainingArguments("out", num_train_epochs=5, report_to=[], use_cpu=True, **settings)
    train, held_out, other = ([{"labels": value}] * 8 for value in (9.0, 1.0, 20.0))
    trainer = transformers.Trainer(Level(), arguments, None, train, held_out, callbacks=[Epochs()])
    script.attach(trainer).train()
    trainer.evaluate(other)
    trainer.predict(other, metric_key_prefix="eval")
    return trainer.evaluate(eval_dataset=held_out)["eval_loss"]


def with_lightning():
    import lightning.pytorch as pl
    import torch

    class Level(pl.LightningModule):
        def __init__(self):
            super().__init__()
            self.level = torch.nn.Parameter(torch.zeros(1))

        def on_train_epoch_start(self):
            begin_epoch(self.current_epoch + 1)

        def training_step(self, batch):
            return (self.level - batch).abs().mean()

        def validation_step(self, batch):
            self.log("val_loss", self.training_step(batch))

        test_step = validation_step

        def configure_optimizers(self):
            return torch.optim.SGD(self.parameters(), 0.5)

    train, held_out, other = (torch.utils.data.DataLoader(torch.full([8], value), 8) for value in (9.0, 1.0, 20.0))
    trainer = pl.Trainer(
        max_epochs=5,
        accelerator="cpu",
        logger=pl.loggers.CSVLogger("out"),  # it gives each start a new folder
        callbacks=[pl.callbacks.ModelCheckpoint(monitor="val_loss")] if loads_best else [],
        check_val_every_n_epoch=1 if validates else 99,
        enable_progress_bar=False,
    )
    module = Level()
    script.attach(trainer).fit(module, train, held_out)
    if loads_best:
        if os.path.exists(trainer.checkpoint_callback.best_model_path):
            trainer.validate(module, held_out, ckpt_path="best")
        script.exchange()
    trainer.validate(module, other)
    trainer.test(module, other)
    return trainer.validate(module, held_out)[0]["val_loss"]


def with_keras():
    os.environ.setdefault("KERAS_BACKEND", "jax")
    import keras

    ones = np.ones((8, 1), "float32")
    level = keras.layers.Dense(1, use_bias=False, kernel_initializer="zeros", name="level")
    model = keras.Sequential([keras.Input([1]), level])
    model.compile(keras.optimizers.SGD(0.5), "mae")
    callbacks = [keras.callbacks.LambdaCallback(on_epoch_begin=lambda epoch, logs: begin_epoch(epoch + 1))]
    if "stopping" in features:
        callbacks.append(keras.callbacks.EarlyStopping(patience=9, restore_best_weights=True))
    if loads_best:
        path = "out/{epoch}.weights.h5"
        callbacks.append(keras.callbacks.ModelCheckpoint(path, save_best_only=True, save_weights_only=True))
    script.attach(model)
    model.fit(ones, 9 * ones, 8, 5, 0, callbacks, validation_data=(ones, ones), validation_freq=1 if validates else 99)
    if loads_best:
        for file in sorted(Path().glob("out/*.h5"))[-1:]:
            model.load_weights(file)
        script.exchange()
    model.evaluate(ones, 20 * ones, verbose=0)
    return model.evaluate(ones.copy(), ones.copy(), verbose=0)


loss = {"transformers": with_transformers, "lightning": with_lightning, "keras": with_keras}[framework]()
if "reports" in features:
    script.report(8, loss=loss, accuracy=0.75)
np.savez("result.npz", loss=loss)
