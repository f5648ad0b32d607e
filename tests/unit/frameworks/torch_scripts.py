"""Rows of test_contract.py: the data, the network, and scripts with a PyTorch loop of their own."""

import numpy as np
import torch
from torch.optim import lr_scheduler
from torch.utils.data import DataLoader

import umbel

from .silo import unused

ROUNDS = 4
X = np.linspace(-1, 1, 12, dtype=np.float32).reshape(6, 2)
Y = X.sum(axis=1, keepdims=True) + 1
ROWS = [{"x": torch.tensor(x), "labels": torch.tensor(y)} for x, y in zip(X, Y, strict=True)]
LOADER = DataLoader(ROWS)


class Net(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.backbone, self.head = torch.nn.Linear(2, 2), torch.nn.Linear(2, 1)
        for number, parameter in enumerate(self.parameters(), 1):
            parameter.data = torch.linspace(-0.3, 0.1 * number, parameter.numel()).reshape(parameter.shape)

    def forward(self, x, labels):
        return {"loss": (self.head(self.backbone(x)) - labels).square().mean()}


def weights(module):
    return {name: tensor.numpy() for name, tensor in module.state_dict().items()}


class Torch:
    """The optimizer and the scheduler are made once, beside the module."""

    def __init__(self, kind=torch.optim.SGD, schedule=None, add_group_in=None):
        self.model, self.add_group_in = Net(), add_group_in
        self.optimizer = kind((self.model.head if add_group_in else self.model).parameters(), lr=0.05)
        self.scheduler = schedule and schedule(self.optimizer)

    def epoch(self, model, batches, number):
        if number == self.add_group_in:
            self.optimizer.add_param_group({"params": model.backbone.parameters(), "lr": 0.01})
        for batch in batches:
            self.optimizer.zero_grad()
            model(**batch)["loss"].backward()
            self.optimizer.step()
        if self.scheduler:
            self.scheduler.step()

    def plain(self):
        for number in range(1, ROUNDS + 1):
            self.epoch(self.model, LOADER, number)
        return weights(self.model)

    def app(self):
        return umbel.torch.federate(
            self.model, lambda m, b, ctx: self.epoch(m, b, ctx.round), unused, lambda: (LOADER, None)
        )


class MadeInTrain(Torch):
    """The first epoch makes the optimizer, unless it is made ``before``, and the scheduler. Those named in ``anew``
    are made again in each epoch."""

    def __init__(self, schedule=None, before=False, anew=()):
        super().__init__(torch.optim.Adam)
        self.schedule, self.anew, self.optimizer = schedule, anew, self.optimizer if before else None

    def epoch(self, model, batches, number):
        if self.optimizer is None or "optimizer" in self.anew:
            self.optimizer = torch.optim.Adam(model.parameters(), lr=0.05)
        if self.schedule and (self.scheduler is None or "scheduler" in self.anew):
            self.scheduler = self.schedule(self.optimizer)
        super().epoch(model, batches, number)


class WarmUp:
    """A wrapper of an optimizer, as scripts for transformers write it by hand."""

    def __init__(self, optimizer):
        self.inner, self.steps, self.zero_grad = optimizer, 0, optimizer.zero_grad

    def step(self):
        self.steps += 1
        self.inner.param_groups[0]["lr"] = 0.1 * min(self.steps**-0.5, self.steps / 30)
        self.inner.step()


class Wrapped(Torch):
    def __init__(self):
        super().__init__()
        self.optimizer = WarmUp(self.optimizer)


class Accumulating(Torch):
    """Two of an epoch's six batches are left over after its only step."""

    def epoch(self, model, batches, number):
        for count, batch in enumerate(batches, 1):
            (model(**batch)["loss"] / 4).backward()
            if count % 4 == 0:
                self.optimizer.step()
                self.optimizer.zero_grad()


class LearnedLoss(Torch):
    """The loss has a weight that is trained too, outside the module."""

    notices = ("parameter outside",)

    def __init__(self):
        super().__init__()
        self.log_variance = torch.nn.Parameter(torch.zeros(()))
        self.optimizer = torch.optim.SGD([*self.model.parameters(), self.log_variance], lr=0.02)

    def epoch(self, model, batches, number):
        for batch in batches:
            self.optimizer.zero_grad()
            (model(**batch)["loss"] / self.log_variance.exp() + self.log_variance).backward()
            self.optimizer.step()


class Annealed(Torch):
    """A layer counts the steps, by which the loss is weighted. The second epoch sets a flag."""

    keep = ()

    def __init__(self):
        super().__init__()
        self.model.head.steps, self.model.late = 0, False

    def weight(self, model):
        model.head.steps += 1
        model.late |= model.head.steps == 8
        return (1 + model.late) / model.head.steps

    def epoch(self, model, batches, number):
        for batch in batches:
            self.optimizer.zero_grad()
            (model(**batch)["loss"] * self.weight(model)).backward()
            self.optimizer.step()

    def app(self):
        return umbel.torch.federate(
            self.model, lambda m, b: self.epoch(m, b, 0), unused, lambda: (LOADER, None), keep=self.keep
        )


class Cached(Annealed):
    """A flag stands for a cache, so a new process must not get the flag alone."""

    def weight(self, model):
        if not getattr(model, "is_cached", False):
            model.is_cached, model.table = True, torch.ones(3)
        return model.table.mean()


class Declared(Annealed):
    """The loss depends on an average of the weights, a dict's counter and a tensor of the module."""

    def __init__(self):
        super().__init__()
        self.average, self.counters = torch.optim.swa_utils.AveragedModel(self.model), {"steps": 0}
        self.model.head.center = torch.zeros(1)
        self.keep = [self.average, self.counters, "head.center", self.optimizer]

    def weight(self, model):
        self.average.update_parameters(self.model)
        self.counters["steps"] += 1
        model.head.center = 0.9 * model.head.center + 0.1 * self.average.module.head.bias.detach()
        return model.head.center.sum() + 1 / self.counters["steps"]


class Scaled(Torch):
    """The first steps overflow and are skipped, until the scale has fallen."""

    def __init__(self):
        super().__init__()
        self.scaler = torch.amp.GradScaler("cpu", init_scale=2.0**19, growth_interval=5)

    def epoch(self, model, batches, number):
        for batch in batches:
            self.optimizer.zero_grad()
            self.scaler.scale(model(**batch)["loss"].half().float()).backward()
            self.scaler.step(self.optimizer)
            self.scaler.update()


class SteppedInEvaluate(Torch):
    """The script evaluates after each epoch, and steps the scheduler there."""

    def __init__(self, schedule):
        super().__init__(torch.optim.Adam)
        self.follower = schedule(self.optimizer)

    def evaluate(self, model, batches):
        loss = sum(model(**batch)["loss"].item() for batch in batches)
        if isinstance(self.follower, lr_scheduler.ReduceLROnPlateau):
            self.follower.step(loss)
        else:
            self.follower.step()
        return {"loss": loss}

    def plain(self):
        for number in range(1, ROUNDS + 1):
            self.epoch(self.model, LOADER, number)
            self.evaluate(self.model, LOADER)
        assert self.optimizer.param_groups[0]["lr"] < 0.05 / 2
        return weights(self.model)

    def app(self):
        return umbel.torch.federate(
            self.model, lambda m, b, ctx: self.epoch(m, b, ctx.round), self.evaluate, lambda: (LOADER, LOADER)
        )
