"""Rows of test_contract.py: scripts whose callbacks and hooks keep something that a new trainer would not have."""

from functools import partial

import torch
from torch.optim import lr_scheduler


class Counting:
    """A callback for either framework, which shrinks the head by its own count of epochs."""

    def on_train_start(self, *_, **__):
        self.epochs = 0

    def on_train_epoch_start(self, trainer, module):
        module.head.weight.data *= 1 - 0.1 * self.count()

    def on_epoch_begin(self, *_, model, **__):
        self.on_train_epoch_start(None, model)

    def count(self):
        self.epochs += 1
        return self.epochs

    on_train_begin = on_train_start


class Listing(Counting):
    seen = ()

    def count(self):
        self.seen = [*self.seen, "epoch"]
        return len(self.seen)


class Declaring(Listing):
    def state_dict(self):
        return {"seen": self.seen}

    def load_state_dict(self, state):
        self.seen = state["seen"]


class Unfreezing:
    def on_train_begin(self, *_, model, **__):
        model.backbone.requires_grad_(False)

    def on_step_begin(self, args, state, control, model, **_):
        if state.global_step == 8:
            model.backbone.weight.requires_grad_(True)
        if state.epoch == args.num_train_epochs / 2:
            model.backbone.bias.requires_grad_(True)


class AddingOnce:
    added = False

    def on_train_epoch_start(self, trainer, module):
        if trainer.current_epoch >= 1 and not self.added:
            self.added = True
            add_backbone(module)


def own(kind):
    """Returns the argument ``callbacks`` of a Lightning script."""
    return lambda shipped: [type(kind.__name__, (kind, shipped.Callback), {})()]


def with_callback(make, kind):
    from transformers import TrainerCallback

    script = make("constant")
    plain = script.trainer

    def trainer(model, data, epochs=1):
        made = plain(model, data, epochs)
        made.add_callback(type(kind.__name__, (kind, TrainerCallback), {}))
        return made

    script.trainer = trainer
    return script


def with_hooks(make, settings=(), **hooks):
    script = make(**dict(settings))
    for name, hook in hooks.items():
        setattr(script.module, name, hook)
    return script


def add_backbone(module):
    module.backbone.zero_grad()
    module.trainer.optimizers[0].add_param_group({"params": module.backbone.parameters(), "lr": 0.02})


def only_the_head(module):
    optimizer = torch.optim.SGD(module.head.parameters(), 0.05)
    return [optimizer], module.made_for(optimizer)


def accumulate(module):
    if module.current_epoch == 1:
        module.trainer.accumulate_grad_batches = 3


def hidden_scheduler(module):
    optimizer = torch.optim.SGD(module.parameters(), 0.05)
    parts = [lr_scheduler.LinearLR(optimizer, 0.2, total_iters=8), lr_scheduler.MultiStepLR(optimizer, [7], 0.5)]
    module.hidden = [lr_scheduler.SequentialLR(optimizer, parts, [8])]
    return optimizer


def manual_step(module, batch):
    module.optimizers().zero_grad()
    module.manual_backward(module(**batch)["loss"])
    module.optimizers().step()
    module.lr_schedulers().step()


def annealed_step(module, batch):
    module.steps += 1
    return module(**batch)["loss"] * module.steps / 24


def overflowing(make):
    """The first steps are skipped until the scale is small enough."""
    script = make()
    plain = script.trainer

    def trainer(epochs):
        scaler = torch.amp.GradScaler("cpu", init_scale=2.0**22)
        script.settings["plugins"] = [script.package.plugins.MixedPrecision("16-mixed", "cpu", scaler)]
        return plain(epochs)

    script.trainer = trainer
    return script


def rows(lightning, hugging_face):
    scheduled = {"schedules": [(partial(lr_scheduler.StepLR, step_size=4, gamma=0.7), "step")]}
    hooked = partial(partial, with_hooks, lightning)
    return {
        "Lightning, a callback that counts": partial(lightning, own(Counting)),
        "Lightning, a callback with a state_dict": partial(lightning, own(Declaring)),
        "Lightning, a module that counts": hooked(steps=0, training_step=annealed_step),
        "Lightning, accumulation from an epoch's start": hooked(scheduled, on_train_epoch_start=accumulate),
        "Lightning, accumulation from an epoch's end": hooked(scheduled, on_train_epoch_end=accumulate),
        "Lightning, a hook that adds a group": hooked(
            scheduled,
            configure_optimizers=only_the_head,
            on_train_epoch_start=lambda module: module.current_epoch == 1 and add_backbone(module),
        ),
        "Lightning, a scheduler that is not returned": hooked(
            configure_optimizers=hidden_scheduler, on_train_batch_end=lambda module, *_: module.hidden[0].step()
        ),
        "Lightning, a manual scheduler": hooked(scheduled, automatic_optimization=False, training_step=manual_step),
        "Lightning, a GradScaler": partial(overflowing, lightning),
        "Trainer, a callback that counts": partial(with_callback, hugging_face, Counting),
        "Trainer, a callback with a state_dict": partial(with_callback, hugging_face, Declaring),
        "Trainer, a callback that unfreezes": partial(with_callback, hugging_face, Unfreezing),
    }
