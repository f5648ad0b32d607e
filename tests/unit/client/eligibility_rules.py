"""Eligibility rules that a test controls, and a client that works until they stop it."""

import threading

import numpy as np

from umbel import Evaluation, Update

from .fakes import Adding

WHY = "no window is open (Mon 12:00 UTC)"


class Rules:
    """Eligibility rules whose result the test sets."""

    def __init__(self) -> None:
        self.reason: str | None = None
        self.asked = 0

    def __call__(self) -> str | None:
        self.asked += 1
        return self.reason


class Working(Adding):
    """Trains or evaluates until it is told to stop or the test lets it end. Reports the first step, or the
    evaluation."""

    def __init__(self) -> None:
        self.started = threading.Event()
        self.gate = threading.Event()
        self.ended = threading.Event()
        self.calls = 0

    def _work(self, ctx) -> None:
        self.calls += 1
        self.started.set()
        while not self.gate.wait(0.001) and not ctx.should_stop:
            pass

    def fit(self, parameters, ctx):
        for number, _ in enumerate(ctx.steps([None] * 4)):
            parameters["w"] += np.float32(1)
            if number == 0:
                self._work(ctx)
        self.ended.set()
        return Update(parameters)

    def evaluate(self, parameters, ctx):
        self._work(ctx)
        return Evaluation(4, {})
