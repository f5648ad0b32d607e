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
CHANGED_RATE = "changed_rate"  # the learning rate as it was compiled, and as a callback of the script's own has left it
OWN_EPOCHS = Remark(
    "own epochs",
    "`train` takes ctx, so the epochs that its callbacks see are left to it, and they begin at 0 in each "
    "`fit`; for one epoch a round, write fit(…, initial_epoch=ctx.round - 1, epochs=ctx.round)",
)
CONTINUED = Remark(
    "continued epochs",
    "the epochs that callbacks see go on from round to round, as in one long `fit`; if a schedule is "
    "meant to begin again in each round, write fit(…, initial_epoch=0)",
)
AVERAGE_ENDS = Remark(
    "use_ema",
    "with use_ema=True, `fit` replaces the weights by their moving average at the end of each round, where one long "
    "`fit` does so only once, so the model learns more slowly; compile without use_ema, or lower ema_momentum",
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


def _inner(optimizer: Any) -> Any:
    """Mixed precision wraps the optimizer."""
    return getattr(optimizer, "inner_optimizer", optimizer)


def _has_to_last(optimizer: Any) -> bool:
    """Whether the optimizer follows a schedule, or holds gradients that it has not applied yet.

    Both depend on its count of steps. So does Adam's correction of its moments, which therefore have to last too.
    """
    inner = _inner(optimizer)
    if isinstance(getattr(inner, "_learning_rate", None), keras.optimizers.schedules.LearningRateSchedule):
        return True
    every = getattr(inner, "gradient_accumulation_steps", None)
    return bool(every and int(keras.ops.convert_to_numpy(inner._iterations)) % every)


@contextlib.contextmanager
def _continued_fit(model: Any, state: dict[str, Any], ctx: Context, knows_round: bool) -> Iterator[None]:
    """Lets a `fit` go on with the epoch and the learning rate of the last one, if a callback may depend on them."""
    original, replaced = model.fit, "fit" in vars(model)

    @functools.wraps(original)
    def fit(*arguments: Any, **named: Any) -> Any:
        call = inspect.signature(original).bind(*arguments, **named)
        callbacks = call.arguments.get("callbacks") or ()
        callbacks = getattr(callbacks, "callbacks", callbacks)  # a CallbackList
        callbacks = keras.tree.flatten(callbacks)
        ctx._progress.remarks += tuple(
            trainers.begins_again(callback) for callback in callbacks if isinstance(callback, WITHIN_A_ROUND)
        )
        optimizer = getattr(model, "optimizer", None)
        if getattr(_inner(optimizer), "use_ema", False):
            ctx._progress.remarks += (AVERAGE_ENDS,)
        scheduled = any(isinstance(callback, keras.callbacks.LearningRateScheduler) for callback in callbacks)
        own = [callback for callback in callbacks if _is_own(callback)]
        if not (scheduled or own):
            return original(*arguments, **named)
        if "initial_epoch" not in call.arguments and (scheduled or any(map(_sees_epochs, own))):
            if knows_round:
                ctx._progress.remarks += (OWN_EPOCHS,)
                return original(*arguments, **named)
            first = int(state.get(EPOCHS, 0))
            if first and call.arguments.get("epochs", 1) > 1:
                ctx._progress.remarks += (CONTINUED,)
            state[EPOCHS] = first + call.arguments.get("epochs", 1)
            call.arguments.update(initial_epoch=first, epochs=state[EPOCHS])
        on_plateau = any(isinstance(callback, keras.callbacks.ReduceLROnPlateau) for callback in callbacks)
        if not scheduled and (on_plateau or not _has_plain_rate(optimizer)):
            return original(*call.args, **call.kwargs)
        goes_on = bool(call.arguments.get("initial_epoch", not knows_round))
        carry = _scheduled_rate if scheduled else functools.partial(_changed_rate, call.arguments)
        with carry(optimizer, state, goes_on):
            history = original(*call.args, **call.kwargs)
        if (rate := _rate(optimizer)) < 0:
            raise Unsupported(f"the learning rate has become {rate:g}, because {CONTINUED.text}")
        return history

    vars(model)["fit"] = fit
    try:
        yield
    finally:
        del vars(model)["fit"]
        if replaced:
            vars(model)["fit"] = original


def _is_own(callback: Any) -> bool:
    """Whether a callback runs the script's own code."""
    return isinstance(callback, keras.callbacks.LambdaCallback) or type(callback) not in vars(keras.callbacks).values()


def _sees_epochs(callback: Any) -> bool:
    """Whether a callback has one of the two methods that get the epoch's number."""
    methods = {name: getattr(callback, name, None) for name in ("on_epoch_begin", "on_epoch_end")}
    return any(
        getattr(method, "__func__", method) is not vars(keras.callbacks.Callback)[name]
        for name, method in methods.items()
    )


def _has_plain_rate(optimizer: Any) -> bool:
    """Whether there is a learning rate that can be set, and so no schedule or function."""
    rate = getattr(_inner(optimizer), "_learning_rate", None)
    return rate is not None and not callable(rate)


def _rate(optimizer: Any) -> float:
    return float(keras.ops.convert_to_numpy(optimizer.learning_rate))


@contextlib.contextmanager
def _scheduled_rate(optimizer: Any, state: dict[str, Any], goes_on: bool) -> Iterator[None]:
    """Carries the learning rate of a LearningRateScheduler, whose function gets the last one."""
    if goes_on and RATE in state:
        optimizer.learning_rate = float(state[RATE])
    try:
        yield
    finally:
        state[RATE] = _rate(optimizer)


@contextlib.contextmanager
def _changed_rate(arguments: dict[str, Any], optimizer: Any, state: dict[str, Any], goes_on: bool) -> Iterator[None]:
    """Carries the learning rate if a callback has changed it, unless the script has set another since.

    ``arguments``: those of `fit`. The rate is set after the callbacks' `on_train_begin`, which a plain script calls
    only once, so that its changes do not add up.
    """
    compiled = _rate(optimizer)
    if (last := state.pop(CHANGED_RATE, None)) is not None and goes_on and compiled in last:
        compiled, changed = map(float, last)
        if isinstance(arguments["callbacks"], keras.callbacks.CallbackList):
            optimizer.learning_rate = changed
        else:
            go_on = keras.callbacks.LambdaCallback(
                on_train_begin=lambda _: setattr(optimizer, "learning_rate", changed)
            )
            arguments["callbacks"] = [*keras.tree.flatten(arguments["callbacks"]), go_on]
    try:
        yield
    finally:
        if _rate(optimizer) != compiled:
            state[CHANGED_RATE] = np.array([compiled, _rate(optimizer)])
