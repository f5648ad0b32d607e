"""One silo without a server: the mean of one update is that update, so each round begins with the last one's result."""

from __future__ import annotations

import numpy as np

from umbel import Context
from umbel.client.initial import make
from umbel.sdk.reported_metrics import valid_metrics
from umbel.sdk.seeding import seed_globals
from umbel.sdk.steps import Progress


class Silo:
    def __init__(self, app, local=(), name="a", **settings):
        self.app, self.name, self.settings, self.round = app, name, settings, 0
        self.model = make(app, 0, settings.get("config", {}), local).arrays

    def context(self, **more):
        seed_globals(0, self.round, self.name)
        return Context(silo=self.name, round=self.round, **self.settings, **more)

    def train(self, cut_at=None):
        """Returns (finished steps, planned steps, whether the work is partial)."""
        self.round += 1
        self.progress = progress = Progress(ask=lambda: cut_at is not None and progress.done >= cut_at)
        update = self.app.fit(self.model, self.context(_progress=progress))
        progress.close()
        self.model = {name: np.array(array) for name, array in update.parameters.items()}
        self.metrics = valid_metrics(update.metrics, {}, "fit")[0]
        return progress.done, progress.planned, progress.partial

    def evaluate(self):
        return valid_metrics(self.app.evaluate(self.model, self.context()).metrics, {}, "evaluate")[0]

    @property
    def notices(self):
        return [remark.about for remark in self.progress.remarks]

    def assert_equals(self, state_dict):
        for name, array in self.model.items():
            np.testing.assert_allclose(array, state_dict[name].detach().numpy(), atol=1e-6, err_msg=name)
