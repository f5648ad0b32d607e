"""Lets the learning-rate schedules of Keras, and its accumulation of gradients, go on from round to round.

A round begins with the optimizer as it was compiled, unless that would set one of these back. What has to last then is
in the silo's committed state.
"""

from __future__ import annotations

import contextlib
import functools
import inspect
from collections.abc import Iterator
from typing import Any

import keras
import numpy as np

from umbel.sdk.adapters import trainers
from umbel.sdk.api import Unsupported
from umbel.sdk.context import Context
from umbel.sdk.reported_metrics import Remark

OPTIMIZER, EPOCHS, RATE = "optimizer/", "epochs", "learning_rate"  # names in the state
OWN_EPOCHS = Remark(
    "own epochs",
    "`train` takes ctx, so the epochs that a LearningRateScheduler sees are left to it, and they begin at 0 in each "
    "`fit`; for one epoch a round, write fit(…, initial_epoch=ctx.round - 1, epochs=ctx.round)",
)
CONTINUED = Remark(
    "continued epochs",
    "the epochs that a LearningRateScheduler sees go on from round to round, as in one long `fit`; if its schedule is "
    "meant to begin again in each round, write fit(…, initial_epoch=0)",
)
WITHIN_A_ROUND = (keras.callbacks.ReduceLROnPlateau, keras.callbacks.EarlyStopping, keras.callbacks.SwapEMAWeights)


@contextlib.contextmanager
def carried(model: Any, optimizer: Any, state: dict[str, Any], ctx: Context, knows_round: bool) -> Iterator[None]:
    """Applies to one round's training. ``optimizer``: the one that the factory has compiled, which was just reset.
    ``knows_round``: `train` gets the context, and may already add the earlier rounds to its epochs."""
    variables = {f"{OPTIMIZER}{n}": variable for n, variable in enumerate(getattr(optimizer, "variables", ()))}
    for name in variables.keys() & state.keys():
        variables[name].assign(state[name])
    with _continued_fit(model, state, ctx, knows_round):
        yield
    if variables and model.optimizer is optimizer and (f"{OPTIMIZER}0" in state or _has_to_last(optimizer)):
        state |= {name: np.array(keras.ops.convert_to_numpy(variable)) for name, variable in variables.items()}


def _has_to_last(optimizer: Any) -> bool:
    """Whether the optimizer follows a schedule, or holds gradients that it has not applied yet.

    Both depend on its count of steps. So does Adam's correction of its moments, which therefore have to last too.
    """
    inner = getattr(optimizer, "inner_optimizer", optimizer)  # mixed precision wraps it
    if isinstance(getattr(inner, "_learning_rate", None), keras.optimizers.schedules.LearningRateSchedule):
        return True
    every = getattr(inner, "gradient_accumulation_steps", None)
    return bool(every and int(keras.ops.convert_to_numpy(inner._iterations)) % every)


@contextlib.contextmanager
def _continued_fit(model: Any, state: dict[str, Any], ctx: Context, knows_round: bool) -> Iterator[None]:
    """Lets a `fit` with a LearningRateScheduler go on with the epoch and the learning rate of the last one."""
    original, replaced = model.fit, "fit" in vars(model)

    @functools.wraps(original)
    def fit(*arguments: Any, **named: Any) -> Any:
        call = inspect.signature(original).bind(*arguments, **named)
        callbacks = call.arguments.get("callbacks") or ()
        callbacks = getattr(callbacks, "callbacks", callbacks)  # a CallbackList
        callbacks = keras.tree.flatten(callbacks)
        ctx._progress.remarks += tuple(trainers.begins_again(it) for it in callbacks if isinstance(it, WITHIN_A_ROUND))
        if not any(isinstance(it, keras.callbacks.LearningRateScheduler) for it in callbacks):
            return original(*arguments, **named)
        if "initial_epoch" not in call.arguments:
            if knows_round:
                ctx._progress.remarks += (OWN_EPOCHS,)
                return original(*arguments, **named)
            first = int(state.get(EPOCHS, 0))
            if first and call.arguments.get("epochs", 1) > 1:
                ctx._progress.remarks += (CONTINUED,)
            state[EPOCHS] = first + call.arguments.get("epochs", 1)
            call.arguments.update(initial_epoch=first, epochs=state[EPOCHS])
        if RATE in state and call.arguments["initial_epoch"]:
            model.optimizer.learning_rate = float(state[RATE])
        try:
            history = original(*call.args, **call.kwargs)
        finally:
            state[RATE] = float(keras.ops.convert_to_numpy(model.optimizer.learning_rate))
        if state[RATE] < 0:
            raise Unsupported(f"the learning rate has become {state[RATE]:g}, because {CONTINUED.text}")
        return history

    vars(model)["fit"] = fit
    try:
        yield
    finally:
        del vars(model)["fit"]
        if replaced:
            vars(model)["fit"] = original
