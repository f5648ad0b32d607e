"""Rows of test_contract.py: the basic scripts of Lightning, Hugging Face, Keras and JAX."""

import os
from functools import partial

import numpy as np
import torch
from torch.utils.data import DataLoader

import umbel

from .silo import unused
from .torch_scripts import (
    LOADER,
    ROUNDS,
    ROWS,
    Net,
    X,
    Y,
    weights,
)

os.environ.setdefault("KERAS_BACKEND", "jax")


class Lightning:
    """``callbacks`` makes them from Lightning's module of that name. ``schedules``: pairs of a function that makes a
    scheduler, and its interval. ``kept``: the module makes its "optimizer" once, with momentum, or "both" that and
    the schedulers; or it keeps the "schedulers" that `configure_optimizers` has first made for that optimizer."""

    def __init__(self, callbacks=lambda shipped: [], schedules=(), at_epoch_start=None, kept=None, **settings):
        import lightning

        self.package, self.callbacks, self.settings = lightning.pytorch, callbacks, settings

        class Module(Net, lightning.LightningModule):
            def __init__(self):
                super().__init__()
                self.optimizer = kept and torch.optim.SGD(self.parameters(), lr=0.05, momentum=0.5)
                self.schedulers = self.made_for(self.optimizer) if kept == "both" else None

            def made_for(self, optimizer):
                return [{"scheduler": make(optimizer), "interval": unit} for make, unit in schedules]

            def training_step(self, batch):
                return self(**batch)["loss"]

            def on_train_epoch_start(self):
                if at_epoch_start:
                    at_epoch_start(self)

            def configure_optimizers(self):
                optimizer = self.optimizer or torch.optim.SGD([p for p in self.parameters() if p.requires_grad], 0.05)
                if kept == "schedulers":
                    self.schedulers = self.schedulers or self.made_for(optimizer)
                return [optimizer], self.schedulers or self.made_for(optimizer)

        self.module = Module

    def trainer(self, epochs):
        callbacks = self.callbacks(self.package.callbacks)
        return self.package.Trainer(
            max_epochs=epochs, accelerator="cpu", barebones=True, callbacks=callbacks, **self.settings
        )

    def plain(self):
        self.trainer(ROUNDS).fit(model := self.module(), LOADER)
        return weights(model)

    def app(self):
        return umbel.lightning.federate(self.module, lambda: self.trainer(1), lambda: (LOADER, None))


def unfreezing(shipped):
    class Unfreeze(shipped.BaseFinetuning):
        def freeze_before_training(self, module):
            self.freeze(module.backbone)

        def finetune_function(self, module, epoch, optimizer):
            if epoch == 1:
                self.unfreeze_and_add_param_group(module.backbone, optimizer)

    return [Unfreeze()]


def freeze_for_two_epochs(module):
    if module.current_epoch in (0, 2):
        module.backbone.requires_grad_(module.current_epoch == 2)


def decay_polynomially(module):
    trainer = module.trainer
    left = (1 - module.current_epoch / trainer.max_epochs) * (
        1 - module.global_step / trainer.estimated_stepping_batches
    )
    trainer.optimizers[0].param_groups[0]["lr"] = 0.05 * left


def decay_once(module):
    if module.current_epoch == 1:
        module.trainer.optimizers[0].param_groups[0]["lr"] *= 0.3


class HalfEpochs(Lightning):
    """A round has three of an epoch's six steps, all on the same row. Its hooks change the learning rate."""

    loader = DataLoader(ROWS[:1] * 6, shuffle=True)

    def __init__(self):
        super().__init__(at_epoch_start=lambda module: self.scale(module, 0.8))
        self.module.on_train_start = lambda module: self.scale(module, 1.5)
        self.module.on_train_epoch_end = lambda module: self.scale(module, 0.5)

    def scale(self, module, factor):
        module.trainer.optimizers[0].param_groups[0]["lr"] *= factor

    def trainer(self, rounds):
        return self.package.Trainer(max_steps=3 * rounds, accelerator="cpu", barebones=True)

    def plain(self):
        self.trainer(ROUNDS).fit(model := self.module(), self.loader)
        return weights(model)

    def app(self):
        return umbel.lightning.federate(self.module, lambda: self.trainer(1), lambda: (self.loader, None))


def with_a_mode():
    """The loss depends on a layer's mode, which a hook changes once."""
    script = Lightning(at_epoch_start=lambda module: module.current_epoch == 1 and module.head.eval())
    script.module.training_step = lambda module, batch: module(**batch)["loss"] * (1 if module.head.training else 0.3)
    return script


class HuggingFace:
    """`Trainer` shuffles, so all rows are alike."""

    rows = ROWS[:1] * 6

    def __init__(self, schedule, **settings):
        self.settings = {"lr_scheduler_type": schedule, "warmup_steps": 4, "learning_rate": 0.02}
        self.settings |= {"use_cpu": True, **settings}

    def trainer(self, model, data, epochs=1):
        from transformers import Trainer, TrainingArguments

        quiet = {"save_strategy": "no", "report_to": [], "disable_tqdm": True}
        arguments = TrainingArguments(
            num_train_epochs=epochs, per_device_train_batch_size=1, optim="sgd", **quiet, **self.settings
        )
        return Trainer(model, arguments, train_dataset=data[0], eval_dataset=data[0])

    def plain(self):
        self.trainer(model := Net(), [self.rows], ROUNDS).train()
        return weights(model)

    def app(self):
        return umbel.transformers.federate(Net, self.trainer, lambda: (self.rows, None))


class AnnealedLoss(HuggingFace):
    def trainer(self, model, data, epochs=1):
        trainer = super().trainer(model, data, epochs)

        def compute_loss(model, inputs, **_):
            state = trainer.state
            done = state.global_step / state.max_steps + state.epoch / trainer.args.num_train_epochs
            return model(**inputs)["loss"] * done / state.num_train_epochs

        trainer.compute_loss = compute_loss
        return trainer


class Keras:
    """``optimizer`` makes it from Keras' module of optimizers. ``rate``: the function of a LearningRateScheduler."""

    def __init__(self, optimizer=lambda shipped: shipped.SGD(0.05), rate=None, counts_epochs=False):
        import keras

        self.counts_epochs = counts_epochs
        self.model = keras.Sequential([keras.Input((2,)), keras.layers.Dense(1, kernel_initializer="ones", name="out")])
        self.model.compile(optimizer(keras.optimizers), "mse", jit_compile=False)
        self.callbacks = [keras.callbacks.LearningRateScheduler(rate)] if rate else []

    def fit(self, model, data, **epochs):
        model.fit(*data, batch_size=2, shuffle=False, verbose=0, callbacks=self.callbacks, **epochs)

    def fit_round(self, model, data, ctx):
        self.fit(model, data, initial_epoch=ctx.round - 1, epochs=ctx.round)

    def plain(self):
        self.fit(self.model, (X, Y), epochs=ROUNDS)
        return dict(zip(("out.kernel", "out.bias"), self.model.get_weights(), strict=True))

    def app(self):
        train = self.fit_round if self.counts_epochs else self.fit
        return umbel.keras.federate(self.model, train, unused, lambda: ((X, Y), None))


def with_own_callback(rate):
    import keras

    class Decay(keras.callbacks.Callback):
        def on_train_begin(self, logs=None):
            self.model.optimizer.learning_rate = 1.5 * float(self.model.optimizer.learning_rate)

        def on_epoch_begin(self, epoch, logs=None):
            self.model.optimizer.learning_rate = rate(epoch, float(self.model.optimizer.learning_rate))

    script = Keras()
    script.callbacks = [Decay()]
    return script


def keras_schedule(name, *settings, kind="SGD"):
    return partial(Keras, lambda shipped: getattr(shipped, kind)(getattr(shipped.schedules, name)(*settings)))


class Jax:
    def epoch(self, parameters, batches):
        import jax

        for x, y in batches:
            gradient = jax.grad(lambda p, x=x, y=y: ((x @ p["w"] - y) ** 2).mean())(parameters)
            parameters = {"w": parameters["w"] - 0.05 * gradient["w"]}
        return parameters

    def plain(self):
        parameters = {"w": np.ones((2, 1), np.float32)}
        for _ in range(ROUNDS):
            parameters = self.epoch(parameters, [(X, Y)] * 2)
        return parameters

    def app(self):
        return umbel.jax.federate({"w": np.ones((2, 1), np.float32)}, self.epoch, unused, lambda: ([(X, Y)] * 2, None))
