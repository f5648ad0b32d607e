"""Lets the training step and the callbacks of a Hugging Face `Trainer` see the counters of the whole job.

Each round is one call of `Trainer.train`, which counts from zero, and decides by that count when to log, save and stop.
A loss that is annealed by ``self.state.global_step`` needs the count over all rounds instead.
"""

import contextlib
import functools
import math
from collections.abc import Callable, Iterator
from typing import Any

from transformers.trainer_callback import TrainerState

from umbel.frameworks.common import trainers
from umbel.sdk.context import Context
from umbel.sdk.loaders import length_of

COUNTERS = ("global_step", "epoch", "max_steps", "num_train_epochs")  # of a TrainerState


class StateView:
    """A TrainerState whose counters are given by ``counter(name)``. All else is read from and written to ``state``."""

    __dataclass_fields__ = TrainerState.__dataclass_fields__  # for `dataclasses.asdict`

    def __init__(self, state: Any, counter: Callable[[str], Any]) -> None:
        vars(self).update(_state=state, _counter=counter)

    def __getattr__(self, name: str) -> Any:
        if name in ("_state", "_counter"):  # a copy is being made
            raise AttributeError(name)
        return self._counter(name) if name in COUNTERS else getattr(self._state, name)

    def __setattr__(self, name: str, value: Any) -> None:
        setattr(self._state, name, value)


@contextlib.contextmanager
def continued(trainer: Any, ctx: Context, knows_round: bool) -> Iterator[Callable[[bool], Any]]:
    """Makes the trainer's step and epoch counters cover the whole job during one round's training.

    Yields a context manager that shows the same counters to other code. With ``at_start``, the step and the epoch are
    0, as they are when a plain script begins to train.

    Args:
        knows_round: Whether the script receives the context, and so may already account for earlier rounds. If so, its
            counters stay unchanged.
    """
    original = trainer.training_step
    replaced = "training_step" in vars(trainer)
    arguments = trainer.args
    before = trainers.rounds_before(ctx)
    rounds = trainers.total_rounds(ctx)

    def counter(state: Any, at_start: bool, name: str) -> Any:
        value = getattr(state, name)
        if at_start and name in ("global_step", "epoch"):
            return value
        if name == "global_step":
            return value + before * state.max_steps
        if name == "epoch":  # a round may end within an epoch
            return (value or 0) + before * _epochs_a_round(trainer, state)
        return value * rounds if name == "max_steps" else math.ceil(rounds * _epochs_a_round(trainer, state) - 1e-9)

    @contextlib.contextmanager
    def of_job(at_start: bool = False) -> Iterator[Any]:
        state = trainer.state
        steps = arguments.max_steps
        epochs = arguments.num_train_epochs
        if knows_round or isinstance(state, StateView):
            yield state
            return
        trainer.state = StateView(state, functools.partial(counter, state, at_start))
        arguments.max_steps = steps * rounds if steps > 0 else steps
        arguments.num_train_epochs = epochs * rounds if epochs > 0 else epochs
        try:
            yield trainer.state
        finally:
            trainer.state = state
            arguments.max_steps = steps
            arguments.num_train_epochs = epochs

    @functools.wraps(original)
    def training_step(*given: Any, **named: Any) -> Any:
        with of_job():
            return original(*given, **named)

    trainer.training_step = training_step
    try:
        yield of_job
    finally:
        del trainer.training_step
        if replaced:
            trainer.training_step = original


def _epochs_a_round(trainer: Any, state: Any) -> float:
    batches = length_of(trainer.callback_handler.train_dataloader)
    if not batches:
        return 1
    return float(state.max_steps / math.ceil(batches / trainer.args.gradient_accumulation_steps))
