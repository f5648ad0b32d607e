"""Looks after a script's own subclass of a Hugging Face `Trainer`, whose loss may depend on the training's progress."""

import contextlib
import functools
from collections.abc import Callable, Iterator
from typing import Any

import numpy as np

from umbel.frameworks.inferred.transformers.trainer_callbacks import LIBRARIES
from umbel.frameworks.inferred.transformers.trainer_counters import COUNTERS
from umbel.frameworks.inferred.unsaved_values import noticing, numbers_of
from umbel.sdk.adapter_state import PREFIX
from umbel.sdk.context import Context

KEY = "trainer-counters"


@contextlib.contextmanager
def training(trainer: Any, of_job: Callable[[bool], Any] | None, state: dict[str, Any], ctx: Context) -> Iterator[None]:
    """Names the attributes that a step changes, and stores the counters of ``of_job`` for the evaluation.

    Use it within `trainer_counters.continued`, which puts the trainer's own `training_step` back.
    """
    if type(trainer).__module__.partition(".")[0] in LIBRARIES:
        yield
        return
    original = trainer.training_step
    numbers = functools.partial(numbers_of, trainer, type(trainer).__name__)
    watched = noticing(numbers, "is not saved for the next round", "compute it from self.state.global_step", ctx)
    trainer.training_step = watched(original)
    yield
    if of_job:
        with of_job(False) as shown:
            state[KEY] = np.array([getattr(shown, name) or 0 for name in COUNTERS], np.float64)


def restore_counters(trainer: Any, ctx: Context) -> None:
    """Gives a trainer that is about to evaluate the counters with which the silo's last training has ended."""
    for name, value in zip(COUNTERS, ctx.state.get(PREFIX + KEY, ()), strict=False):
        setattr(trainer.state, name, float(value) if name == "epoch" else int(value))
