"""Lets the learning-rate schedules of Keras, and its accumulation of gradients, go on from round to round.

A round begins with the optimizer as it was compiled, unless that would set one of these back. What has to last then is
in the silo's committed state.
"""

import contextlib
import functools
import inspect
from collections.abc import Iterator
from typing import Any

import keras
import numpy as np

from umbel.frameworks.common import trainers
from umbel.frameworks.inferred.keras import keras_batches, keras_trainable
from umbel.frameworks.inferred.keras.job_counters import JobCounters, overrides
from umbel.frameworks.inferred.keras.kept_callbacks import (
    WITHIN_A_ROUND,
    KeptCallbacks,
    is_own,
)
from umbel.frameworks.inferred.keras.other_optimizers import inner
from umbel.sdk.api import Unsupported
from umbel.sdk.context import Context, call_of
from umbel.sdk.reported_metrics import Remark

# Names in the state.
OPTIMIZER = "optimizer/"
EPOCHS = "epochs"
RATE = "learning_rate"
CHANGED_RATE = "changed_rate"  # the learning rate as it was compiled, and as a callback of the script's own has left it
TRAINS_RATE = "rate_of_train"  # the learning rate that `train` itself has set last
CONTINUED = (
    "the epochs that callbacks see continue across rounds, as in one long `fit`; if a schedule is meant to restart "
    "in each round, write fit(…, initial_epoch=0)"
)
AVERAGE_ENDS = Remark(
    "use_ema",
    "with use_ema=True, `fit` replaces the weights with their moving average at the end of each round, whereas one "
    "long `fit` does so only once, so the model learns more slowly; compile without use_ema, or lower ema_momentum",
)
LOSS_SCALE = ("dynamic_scale", "step_counter")  # the variables of a LossScaleOptimizer


@contextlib.contextmanager
def carried(
    model: Any, optimizer: Any, state: dict[str, Any], ctx: Context, knows_round: bool, kept: KeptCallbacks
) -> Iterator[None]:
    """Restores the optimizer's state and learning rate before one round's training, and saves them afterwards.

    Args:
        optimizer: The optimizer that the factory has compiled, which was just reset.
        knows_round: Whether ``train`` receives the context, and so may already add earlier rounds to its epochs.
    """
    variables = {f"{OPTIMIZER}{n}": variable for n, variable in enumerate(getattr(optimizer, "variables", ()))}
    scale = {name: getattr(optimizer, name) for name in LOSS_SCALE if hasattr(optimizer, name)}
    for name, variable in (variables | scale).items():
        if name in state:
            variable.assign(state[name])
    if TRAINS_RATE in state and not knows_round:
        optimizer.learning_rate = float(state[TRAINS_RATE])
    first = _rate(optimizer) if _has_plain_rate(optimizer) else None
    counters = JobCounters(inner(optimizer), state, ctx, knows_round, kept)
    with kept.training(state, ctx), _continued_fit(model, state, ctx, knows_round, counters) as of_callbacks:
        yield
    counters.store()
    if not variables or model.optimizer is not optimizer:
        return
    whole = f"{OPTIMIZER}0" in state or _has_to_last(optimizer)
    if first is not None and not knows_round and (rate := _rate(optimizer)) not in (of_callbacks or [first])[-1:]:
        state[TRAINS_RATE] = rate
        if RATE in state:
            state[RATE] = rate
    lasting = variables | scale if whole else scale  # with its first loss scale, each round would skip its first steps
    state |= {name: np.array(keras.ops.convert_to_numpy(variable)) for name, variable in lasting.items()}


def restore_count(optimizer: Any, state: dict[str, Any]) -> None:
    """Gives an optimizer that lasts this silo's count of steps, which a loss may read in an evaluation too."""
    for number, variable in enumerate(getattr(optimizer, "variables", ())):
        if variable is inner(optimizer)._iterations and f"{OPTIMIZER}{number}" in state:
            variable.assign(state[f"{OPTIMIZER}{number}"])


def _has_to_last(optimizer: Any) -> bool:
    """Whether the optimizer follows a schedule, or holds gradients that it has not applied yet.

    Both depend on its count of steps. So does Adam's correction of its moments, which therefore have to last too.
    """
    optimizer = inner(optimizer)
    if isinstance(getattr(optimizer, "_learning_rate", None), keras.optimizers.schedules.LearningRateSchedule):
        return True
    every = getattr(optimizer, "gradient_accumulation_steps", None)
    return bool(every and int(keras.ops.convert_to_numpy(optimizer._iterations)) % every)


@contextlib.contextmanager
def _continued_fit(
    model: Any, state: dict[str, Any], ctx: Context, knows_round: bool, counters: JobCounters
) -> Iterator[list[float]]:
    """Lets each `fit` go on from the last one. Yields the learning rates that callbacks have left."""
    rates: list[float] = []
    original = model.fit
    replaced = "fit" in vars(model)

    @functools.wraps(original)
    def fit(*arguments: Any, **named: Any) -> Any:
        call = inspect.signature(original).bind(*arguments, **named)
        callbacks = call.arguments.get("callbacks") or ()
        callbacks = getattr(callbacks, "callbacks", callbacks)  # a CallbackList
        callbacks = keras.tree.flatten(callbacks)
        call_of(ctx).report.remarks += tuple(
            trainers.begins_again(callback) for callback in callbacks if isinstance(callback, WITHIN_A_ROUND)
        )
        keras_batches.show_all_steps(call.arguments.get("x"))
        if keras_batches.may_repeat_rows(call.arguments):
            call_of(ctx).report.add(keras_batches.FIRST_BATCHES)
        optimizer = getattr(model, "optimizer", None)
        if getattr(inner(optimizer), "use_ema", False):
            call_of(ctx).report.add(AVERAGE_ENDS)
        before = _rate(optimizer) if _has_plain_rate(optimizer) else None
        counts_itself = "initial_epoch" in call.arguments and not knows_round
        with (
            counters.shown_to([] if counts_itself else list(filter(is_own, callbacks))),
            _continued_call(call.arguments, callbacks, model, state=state, knows_round=knows_round),
        ):
            history = original(*call.args, **call.kwargs)
        if before is not None and _rate(optimizer) != before:
            rates.append(_rate(optimizer))
        return history

    vars(model)["fit"] = fit
    try:
        yield rates
    finally:
        del vars(model)["fit"]
        if replaced:
            vars(model)["fit"] = original


@contextlib.contextmanager
def _continued_call(
    arguments: dict[str, Any],
    callbacks: list[Any],
    model: Any,
    state: dict[str, Any],
    knows_round: bool,
) -> Iterator[None]:
    """Gives a `fit` with these ``arguments`` the last one's epoch and learning rate, if a callback may need them."""
    optimizer = getattr(model, "optimizer", None)
    scheduled = any(isinstance(callback, keras.callbacks.LearningRateScheduler) for callback in callbacks)
    own = [callback for callback in callbacks if is_own(callback)]
    if "initial_epoch" not in arguments and (scheduled or any(map(_sees_epochs, own))):
        if knows_round:
            yield
            return
        first = int(state.get(EPOCHS, 0))
        state[EPOCHS] = first + arguments.get("epochs", 1)
        arguments.update(initial_epoch=first, epochs=state[EPOCHS])
        if own and not isinstance(arguments["callbacks"], keras.callbacks.CallbackList):
            kinds = ",".join(type(callback).__name__ for callback in own)
            arguments["callbacks"] = [*callbacks, keras_trainable.continuation(model, state, kinds)]
    on_plateau = any(isinstance(callback, keras.callbacks.ReduceLROnPlateau) for callback in callbacks)
    if not scheduled and (not own or on_plateau or not _has_plain_rate(optimizer)):
        yield
        return
    carry = _scheduled_rate if scheduled else functools.partial(_changed_rate, arguments)
    with carry(optimizer, state, bool(arguments.get("initial_epoch", not knows_round))):
        yield
    rate = _rate(optimizer)
    if rate < 0:
        raise Unsupported(f"the learning rate has become {rate:g}, because {CONTINUED}")


def _sees_epochs(callback: Any) -> bool:
    """Whether a callback has one of the two methods that get the epoch's number."""
    return overrides(callback, "on_epoch_begin") or overrides(callback, "on_epoch_end")


def _has_plain_rate(optimizer: Any) -> bool:
    """Whether there is a learning rate that can be set, and so no schedule or function."""
    rate = getattr(inner(optimizer), "_learning_rate", None)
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
    """Carries over a learning rate that a callback has changed, unless the script has set another since.

    The rate is set after the callbacks' ``on_train_begin``, which a plain script calls only once, so that the changes
    made there do not accumulate.

    Args:
        arguments: The arguments of ``fit``.
    """
    compiled = _rate(optimizer)
    last = state.pop(CHANGED_RATE, None)
    if last is not None and goes_on and compiled in last:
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
