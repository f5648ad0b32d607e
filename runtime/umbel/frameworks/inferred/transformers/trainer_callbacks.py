"""Lets a script's own callbacks of a Hugging Face `Trainer` go on where the last round ended."""

import contextlib
from collections.abc import Callable, Iterator
from copy import copy
from typing import Any

from transformers.trainer_callback import ExportableState, TrainerCallback

from umbel.frameworks.inferred.torch import optimizer_state
from umbel.frameworks.inferred.trainer_state import CallbackState, LossScale, TrainerPart, count_hooks, of_callbacks
from umbel.sdk.context import Context, call_of
from umbel.sdk.reported_metrics import Remark

LIBRARIES = {"transformers", "trl", "umbel"}
EMPTY_HOOKS = {hook for name, hook in vars(TrainerCallback).items() if name.startswith("on_")}
SETTINGS = ("weight_decay", "momentum", "betas", "eps")  # of a group; the scheduler sets its rate at each step
ADDED = Remark(
    "own group",
    "a callback has added parameters to the optimizer, and they do not carry over to the next round's optimizer; "
    "leave them trainable until `on_train_begin`, and write `layer.requires_grad_(False)` there",
)
EVALUATION_STEPS = Remark(
    "eval_steps",
    "eval_steps counts from 0 in each round, so your callback's `on_evaluate` runs at other steps than in one long "
    'training; choose a divisor of the steps of a round, or eval_strategy="epoch"',
)


class TrainableParameters(TrainerPart):
    """The parameters that callbacks have frozen or unfrozen."""

    def __init__(self, trainer: Any, state: dict[str, Any], ctx: Context) -> None:
        super().__init__("trainable-by-callbacks", state, ctx)
        self._trainer = trainer
        self._parameters = dict(trainer.model.named_parameters())
        self._before: dict[str, bool] = {}
        self._held = 0

    def restore(self) -> None:
        self._before = {name: parameter.requires_grad for name, parameter in self._parameters.items()}
        self._held = len(optimizer_state.held(self._trainer.optimizer))
        for name in self._stored.keys() & self._parameters.keys():
            self._parameters[name].requires_grad_(self._stored[name])

    def _entry(self) -> dict[Any, Any]:
        if len(optimizer_state.held(self._trainer.optimizer)) > self._held:
            self._tell(ADDED)
            return {}  # so that a callback which looks at `requires_grad` adds them again
        return {name: not was for name, was in self._before.items() if self._parameters[name].requires_grad != was}


def own_callbacks(trainer: Any) -> list[Any]:
    """Returns the callbacks that build on none of a library's."""
    return [
        callback
        for callback in trainer.callback_handler.callbacks
        if LIBRARIES.isdisjoint(
            kind.__module__.partition(".")[0] for kind in {*type(callback).__mro__} - {TrainerCallback, ExportableState}
        )
    ]


def _set_up(trainer: Any) -> object:
    """Describes what a callback may set once, and a new trainer does not have."""
    groups = [[len(group["params"]), *map(group.get, SETTINGS)] for group in trainer.optimizer.param_groups]
    arguments = {name: value for name, value in vars(trainer.args).items() if isinstance(value, float | int)}
    return repr((groups, arguments, getattr(trainer.lr_scheduler, "base_lrs", None), count_hooks(trainer.model)))


@contextlib.contextmanager
def continued(trainer: Any, of_job: Callable[[bool], Any], state: dict[str, Any], ctx: Context) -> Iterator[None]:
    """Lets the script's callbacks continue from the previous round during one round's training.

    A callback that can stop the training keeps the round's counters, or it would stop each later round at once. So does
    one that cannot be saved, which may set itself up at step 0. Checkpoints are named after these counters too.

    Args:
        of_job: A context manager within which the trainer has the whole job's counters.
    """
    handler = trainer.callback_handler
    own = own_callbacks(trainer)
    saved = list(of_callbacks(own, TrainerCallback, lambda: _set_up(trainer), state, ctx))
    for one in saved:
        one.sees_counters = True
    going_on = {
        id(callback): part for callback, part in zip(own, saved, strict=True) if not (part.begins_again or part.stops())
    }
    parts = [LossScale(trainer.accelerator, state, ctx), *saved]
    parts += [TrainableParameters(trainer, state, ctx)] if going_on else []

    def on_train_begin(*given: Any, **named: Any) -> Any:
        control = type(handler).on_train_begin(handler, *given, **named)
        for part in parts:
            part.restore()
        if _evaluates_at_other_steps(trainer, own):
            call_of(ctx).report.add(EVALUATION_STEPS)
        return control

    def on_train_end(*given: Any, **named: Any) -> Any:
        for part in parts:
            part.store()
        return type(handler).on_train_end(handler, *given, **named)

    methods: dict[str, Any] = {"on_train_begin": on_train_begin, "on_train_end": on_train_end}
    if going_on:
        methods["call_event"] = _with_job_counters(handler, going_on, of_job)
    for name, method in methods.items():
        setattr(handler, name, method)
    try:
        yield
    finally:
        for name in methods:
            delattr(handler, name)


def _evaluates_at_other_steps(trainer: Any, callbacks: list[Any]) -> bool:
    if trainer.args.eval_strategy != "steps" or not trainer.state.max_steps % trainer.state.eval_steps:
        return False
    return any(getattr(callback.on_evaluate, "__func__", None) not in EMPTY_HOOKS for callback in callbacks)


def _with_job_counters(
    handler: Any, going_on: dict[int, CallbackState], of_job: Callable[[bool], Any]
) -> Callable[..., Any]:
    """Returns a `call_event` that shows the job's counters to the callbacks with these ids, and notes their stops."""
    single = copy(handler)
    call = type(handler).call_event

    def call_event(event: str, arguments: Any, counters: Any, control: Any, **named: Any) -> Any:
        vars(single).update(vars(handler))
        for callback in handler.callbacks:
            if getattr(getattr(callback, event), "__func__", None) in EMPTY_HOOKS:
                continue
            single.callbacks = [callback]
            if id(callback) not in going_on or event in ("on_save", "on_train_end"):
                control = call(single, event, arguments, counters, control, **named)
                continue
            stopped = control.should_training_stop or control.should_epoch_stop
            with of_job(event == "on_train_begin") as shown:
                control = call(single, event, arguments, shown, control, **named)
            if not stopped and (control.should_training_stop or control.should_epoch_stop):
                going_on[id(callback)].note_stop()
        return control

    return call_event
