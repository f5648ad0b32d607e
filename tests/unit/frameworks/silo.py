"""One silo without a server: the mean of one update is that update, so each round begins with the last one's result."""

import os
from pathlib import Path
from typing import NamedTuple

import numpy as np
from contexts import make_context

from umbel.client.initial import make
from umbel.sdk.reported_metrics import valid_metrics
from umbel.sdk.seeding import seed_globals
from umbel.sdk.step_counter import StepCounter


def child_environment() -> dict[str, str]:
    """The variables for a new process that imports this package, and the helpers of all tests."""
    unit = Path(__file__).parents[1]
    return os.environ | {"PYTHONPATH": os.pathsep.join([str(unit), str(unit.parent), os.environ.get("PYTHONPATH", "")])}


class Steps(NamedTuple):
    """What a training reports. ``planned`` is 0 if it is not certain, and ``partial`` means that a deadline cut it."""

    done: int
    planned: int
    partial: bool


def all_done(count):
    return Steps(done=count, planned=count, partial=False)


def unused(model, batches):
    """Stands in for a `train` or an `evaluate` that a test does not need."""
    raise NotImplementedError


class Silo:
    def __init__(self, app, local=(), name="a", **settings):
        self.app = app
        self.name = name
        self.settings = settings  # further arguments of each Context
        self.round = 0
        self.model = make(app, 0, settings.get("config", {}), local).arrays

    def context(self, **more):
        seed_globals(0, self.round, self.name)
        return make_context(silo=self.name, round=self.round, **self.settings, **more)

    def train(self, cut_at=None):
        """Trains one round, whose deadline comes after ``cut_at`` steps."""
        self.round += 1
        self.counter = counter = StepCounter(is_time_up=lambda: cut_at is not None and counter.done >= cut_at)
        update = self.app.fit(self.model, self.context(counter=counter))
        counter.close()
        self.model = {name: np.array(array) for name, array in update.parameters.items()}
        self.metrics, _ = valid_metrics(update.metrics, {}, "fit")
        return Steps(counter.done, counter.planned, counter.partial)

    def evaluate(self):
        return valid_metrics(self.app.evaluate(self.model, self.context()).metrics, {}, "evaluate")[0]

    @property
    def notices(self):
        return [remark.about for remark in self.counter.report.remarks]

    @property
    def codes(self):
        """The codes with which the last training would fail the job."""
        return [remark.code.name for remark in self.counter.report.remarks if remark.code]

    def assert_equals(self, state_dict):
        for name, array in self.model.items():
            np.testing.assert_allclose(array, state_dict[name].detach().numpy(), atol=1e-6, err_msg=name)
