"""A client that a test holds at a step of its work, and lets go on."""

import asyncio
import threading
from contextlib import asynccontextmanager

import numpy as np

from umbel import Update

from .fakes import Adding, member


class Gated(Adding):
    """After its first step, the training waits until the test opens the gate or the session tells it to stop."""

    def __init__(self):
        self.started = threading.Event()
        self.gate = threading.Event()
        self.fits = 0
        self.stopped = False

    def fit(self, parameters, ctx):
        self.fits += 1
        for number, _ in enumerate(ctx.steps([None] * 4)):
            parameters["w"] += np.float32(1)
            if number == 0:
                self.started.set()
                while not self.gate.wait(0.001) and not ctx.should_stop:
                    pass
        self.stopped = ctx.should_stop
        return Update(parameters)


async def reached(event: threading.Event) -> None:
    assert await asyncio.to_thread(event.wait, 30)


@asynccontextmanager
async def running(app, server, state, timing=None):
    """The member's task; ended with the test."""
    task = asyncio.ensure_future((member(app, server, state, timing) if timing else member(app, server, state)).run())
    try:
        async with asyncio.timeout(60):  # a test that waits for what never comes fails, instead of hanging
            yield task
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


async def ended(task, session):
    """Play the end of the job; the outcome that the member reports."""
    while (await session.heard()).WhichOneof("kind") != "stored":
        pass
    session.end()
    return await task
