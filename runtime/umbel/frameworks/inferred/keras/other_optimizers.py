"""Carries the optimizers that a Keras script has beside the compiled one, as a GAN or a custom loop does.

A silo's values are in them only during its call, so the silos of a simulation can share the objects.
"""

import contextlib
import zlib
from collections.abc import Callable, Iterator, Mapping
from typing import Any

import keras
import numpy as np

from umbel.common.contracts import failure_codes
from umbel.frameworks.inferred.attributes import NUMBERS
from umbel.frameworks.inferred.keras.keras_steps import APPLIED, has_value, steps_of
from umbel.frameworks.inferred.script_variables import script_variables
from umbel.frameworks.inferred.unsaved_values import noticing
from umbel.sdk.context import Context, call_of
from umbel.sdk.reported_metrics import Remark

NADAM = "_u_product"  # a variable that Keras makes without `add_variable`, and does not list in mixed precision
MADE_IN_TRAIN = Remark(
    "optimizer of train",
    "the model still has an optimizer that `train` created in an earlier round. That optimizer is lost on restart, "
    "and shared between simulated silos; call model.compile(…) either in the factory or in every call of `train`",
    failure_codes.TRAINING_STATE_LOST,
)
OUTSIDE = Remark(
    "variable outside",
    "create the variable with model.add_weight(…)",
    failure_codes.PARAMETER_OUTSIDE_MODEL,
)
NOT_FOUND = Remark(
    "optimizer not found",
    "`train` continues with an optimizer that Umbel does not save, so the optimizer is reset on restart, and shared "
    "between simulated silos; write model.my_optimizer = optimizer in the factory, or create it in every call of "
    "`train`",
    failure_codes.TRAINING_STATE_LOST,
)
OF_EVALUATE = Remark(
    "optimizer of evaluate",
    "`evaluate` changes an optimizer, so the optimizer is reset on restart, and shared between simulated silos; "
    "change it only in `train`, or create a new optimizer in every call of `evaluate`",
    failure_codes.TRAINING_STATE_LOST,
)
SET_UP_ONCE = Remark(
    "rate set once",
    "`train` may set an optimizer's learning rate only once per process, which can give wrong results after a "
    "restart or in a simulation; set the rate where the optimizer is created, or in every call of `train`",
)


def inner(optimizer: Any) -> Any:
    """Returns the optimizer without its mixed-precision wrapper."""
    return getattr(optimizer, "inner_optimizer", optimizer)


def held_by(model: Any) -> list[Any]:
    """Returns the optimizers in the attributes of a model and of its parts, also within a list or a dict."""
    values = [value for layer in model._flatten_layers() for value in vars(layer).values()]
    values += [item for value in values if isinstance(value, dict) for item in value.values()]
    values += [item for value in values if isinstance(value, list | tuple) for item in value]
    optimizers = dict.fromkeys(value for value in values if isinstance(value, keras.optimizers.Optimizer))
    wrapped = [getattr(optimizer, "inner_optimizer", None) for optimizer in optimizers]
    return [optimizer for optimizer in optimizers if optimizer not in wrapped]


class OtherOptimizers:
    """The optimizers, other than the compiled one, that a new model holds or that `train` can reach by then."""

    def __init__(self, model: Any, train: Any) -> None:
        self._model = model
        self._compiled = getattr(model, "optimizer", None)
        held = [optimizer for optimizer in held_by(model) if optimizer is not self._compiled]
        self._found = {f"other optimizer/{number}/": optimizer for number, optimizer in enumerate(held)}
        self._train = train
        self._in_process: dict[str, Remark] = {}  # those that are no longer carried, each with the reason
        self._unbuilt: set[str] = set()  # those that were not built when a silo's first training set their rate
        self._rate_set: dict[str, int] = {}  # the round of such a training, built or not
        around = script_variables(train, lambda value: issubclass(type(value), keras.optimizers.Optimizer))
        for name in sorted(around, key=lambda name: -len(around[name].value.variables)):  # wrappers first
            if not self._knows(around[name].value):
                self._found[f"other optimizer/{name}/"] = around[name].value

    @contextlib.contextmanager
    def training(self, state: dict[str, Any], ctx: Context) -> Iterator[None]:
        of_train = {optimizer for optimizer in held_by(self._model) if not self._knows(optimizer)}
        unknown = {optimizer: steps_of(optimizer) for optimizer in APPLIED if not self._knows(optimizer)}
        new = {prefix: it for prefix, it in self._carried().items() if not any(n.startswith(prefix) for n in state)}
        with self._in_place(state) as changed, self._first_training(new, ctx):
            yield
            for prefix in changed(or_built=True):
                self._store(prefix, state)
        call_of(ctx).report.add(*self._in_process.values())
        for stale in [name for name in state if name.startswith(tuple(self._in_process))]:
            del state[stale]
        continued = {it for it, before in unknown.items() if steps_of(it) > before and _has_state(it)}
        if continued:
            made_in_train = not of_train.isdisjoint(held_by(self._model))
            call_of(ctx).report.add(MADE_IN_TRAIN if made_in_train else NOT_FOUND)

    @contextlib.contextmanager
    def evaluating(self, state: Mapping[str, Any]) -> Iterator[None]:
        """Gives the optimizers the silo's state for one evaluation.

        An evaluation commits nothing, so what it changes stays in the process.
        """
        with self._in_place(state) as changed:
            yield
            self._in_process |= dict.fromkeys(changed(or_built=False), OF_EVALUATE)

    def noticing_settings(self, ctx: Context) -> contextlib.AbstractContextManager[None]:
        """Names the settings, such as the momentum, that a training changes in these optimizers or the compiled one.

        Restoring them would not be exact, because a compiled step keeps the numbers with which it was first called.
        """

        def read() -> dict[str, list[str]]:
            found: dict[str, list[str]] = {}
            for optimizer in filter(None, [self._compiled, *self._found.values()]):
                for name, value in _settings(inner(optimizer), with_variables=optimizer is self._compiled):
                    found.setdefault(f"optimizer.{name}", []).append(repr(value))
            return found

        remedy = "set it in every epoch, from the epoch's number alone, as in a callback's `on_epoch_begin`"
        return noticing(read, "Umbel does not save for each silo", remedy, ctx)

    def _carried(self) -> dict[str, Any]:
        return {prefix: optimizer for prefix, optimizer in self._found.items() if prefix not in self._in_process}

    @contextlib.contextmanager
    def _in_place(self, state: Mapping[str, Any]) -> Iterator[Callable[..., Iterator[str]]]:
        """Yields a function that names the changed optimizers. Those that are still carried are reset afterward."""
        carried = self._carried()

        def changed(or_built: bool) -> Iterator[str]:
            for prefix, optimizer in carried.items():
                now = _checksums(optimizer)
                if before[prefix] - now or (or_built and now - before[prefix]):
                    yield prefix

        with contextlib.ExitStack() as stack:
            resets = {
                prefix: stack.enter_context(_reset_afterward(carried_optimizer))
                for prefix, carried_optimizer in carried.items()
            }
            for prefix, optimizer in carried.items():
                self._restore(optimizer, prefix, state)
            before = {prefix: _checksums(optimizer) for prefix, optimizer in carried.items()}
            yield changed
            for prefix in carried.keys() & self._in_process.keys():
                resets[prefix].clear()

    @contextlib.contextmanager
    def _first_training(self, new: Mapping[str, Any], ctx: Context) -> Iterator[None]:
        """Tracks a learning rate that ``train`` sets only once, which the process's other silos would lose on reset.

        Args:
            new: The optimizers for which this silo has no stored state yet.
        """
        before = {prefix: (_rate(optimizer), steps_of(optimizer), optimizer.built) for prefix, optimizer in new.items()}
        flags = self._flags() if new else set()
        with contextlib.ExitStack() as stack:
            for prefix in self._unbuilt & new.keys():
                stack.enter_context(_as_unbuilt(new[prefix]))
            yield
        for prefix, (rate, steps, built) in before.items():
            if _rate(new[prefix]) != rate:
                self._rate_set[prefix] = ctx.round
                changed = sorted(name for name, _ in flags - self._flags())
                if changed:
                    text = f"{SET_UP_ONCE.text} without changing {changed[0]}, which Umbel treats as a flag"
                    self._in_process[prefix] = SET_UP_ONCE._replace(text=text)
                elif new[prefix].built and not built:
                    self._unbuilt.add(prefix)
            elif self._rate_set.get(prefix) == ctx.round and steps_of(new[prefix]) > steps:
                call_of(ctx).report.add(SET_UP_ONCE)

    def _flags(self) -> set[tuple[str, bool | None]]:
        flag_variables = script_variables(self._train, lambda value: value is None or type(value) is bool)
        return {(name, variable.value) for name, variable in flag_variables.items()}

    def _store(self, prefix: str, state: dict[str, Any]) -> None:
        optimizer = self._found[prefix]
        places = self._variable_indices(optimizer)
        if None in places:
            self._in_process[prefix] = OUTSIDE
            return
        if places:
            state[f"{prefix}weights"] = np.array(places)
        state.update(
            {
                prefix + name: value_of(variable)
                for name, variable in _variables_to_store(optimizer, bool(places)).items()
            }
        )

    def _restore(self, optimizer: Any, prefix: str, state: Mapping[str, Any]) -> None:
        """Loads an optimizer's stored variables, and builds it first if necessary.

        An optimizer gets most of its variables at its first step, so the state also says which weights it trains.
        """
        weights = self._model.weights
        places = state.get(f"{prefix}weights")
        if places is not None and not optimizer.built:
            optimizer.build([weights[place] for place in places])
        schedule_free = isinstance(inner(optimizer), getattr(keras.optimizers, "ScheduleFreeAdamW", ()))
        if schedule_free and optimizer.built and not steps_of(inner(optimizer)):
            for momentum, weight in zip(inner(optimizer)._momentums, optimizer._trainable_variables, strict=True):
                momentum.assign(weight)  # it begins there, and another silo may have built it
        for name, variable in _variables_to_store(optimizer, places is not None).items():
            if prefix + name in state:
                variable.assign(state[prefix + name])

    def _variable_indices(self, optimizer: Any) -> list[int | None]:
        places = {id(variable): place for place, variable in enumerate(self._model.weights)}
        return [places.get(id(variable)) for variable in optimizer._trainable_variables]

    def _knows(self, optimizer: Any) -> bool:
        """Whether this is the compiled optimizer, one that was found, or a part of these."""
        known = [self._compiled, *self._found.values()]
        variables = (variable for known_optimizer in known for variable in getattr(known_optimizer, "variables", ()))
        return optimizer in known or any(variable is optimizer._iterations for variable in variables)


def _variables_to_store(optimizer: Any, built: bool) -> dict[str, Any]:
    """Returns the variables to store. Until a silo has built the optimizer, only its learning rate can change."""
    if built:
        return {str(number): variable for number, variable in enumerate(_variables(optimizer)) if has_value(variable)}
    rate = inner(optimizer)._learning_rate
    return {} if callable(rate) else {"rate": rate}


def _has_state(optimizer: Any) -> bool:
    """Whether a step depends on earlier ones. Plain SGD has only two variables: its count of steps and its rate."""
    return len(optimizer.variables) > 2 or callable(inner(optimizer)._learning_rate)


def _rate(optimizer: Any) -> float | None:
    rate = _variables_to_store(optimizer, built=False).get("rate")
    return float(value_of(rate)) if rate is not None and has_value(rate) else None


def _settings(optimizer: Any, with_variables: bool) -> Iterator[tuple[str, Any]]:
    for name, value in vars(optimizer).items():
        if name.startswith("_") or name == "built":
            continue
        if value is None or isinstance(value, NUMBERS):
            yield name, value
        elif with_variables and isinstance(value, keras.Variable) and not len(value.shape) and has_value(value):
            yield name, float(value_of(value))


def _checksums(optimizer: Any) -> set[tuple[int, int]]:
    """Returns a checksum of each of the optimizer's variables, to detect whether it was used.

    The count of steps alone would not show a use, because a script may reset it to restart a schedule.
    """
    return {
        (id(variable), zlib.crc32(value_of(variable).tobytes()))
        for variable in optimizer.variables
        if has_value(variable)
    }


@contextlib.contextmanager
def _as_unbuilt(optimizer: Any) -> Iterator[None]:
    """Hides that another silo has built the optimizer, since `train` may set it up `if not optimizer.built`."""
    own = vars(optimizer)
    own.update(built=False, build=lambda *_, **__: own.update(built=True))
    try:
        yield
    finally:
        own["built"] = True
        del own["build"]


@contextlib.contextmanager
def _reset_afterward(optimizer: Any) -> Iterator[list[tuple[Any, Any]]]:
    """Yields the variables that will be reset, each with its value or, if it is added meanwhile, its initializer."""
    resets = [(variable, value_of(variable)) for variable in _variables(optimizer) if has_value(variable)]

    def watch(part: Any) -> None:
        def add_variable(shape: Any, initializer: Any = "zeros", *arguments: Any, **named: Any) -> Any:
            variable = type(part).add_variable(part, shape, initializer, *arguments, **named)
            resets.append((variable, keras.initializers.get(initializer)))
            return variable

        vars(part)["add_variable"] = add_variable

    was_built = optimizer.built
    parts = {optimizer, inner(optimizer)}
    for part in parts:
        watch(part)
    try:
        yield resets
    finally:
        for part in parts:
            del vars(part)["add_variable"]
        if resets and not was_built and hasattr(inner(optimizer), NADAM):
            resets.append((getattr(inner(optimizer), NADAM), 1.0))
        for variable, first in resets:
            variable.assign(first(variable.shape, dtype=variable.dtype) if callable(first) else first)


def _variables(optimizer: Any) -> list[Any]:
    return [*optimizer.variables, *([getattr(inner(optimizer), NADAM)] if hasattr(inner(optimizer), NADAM) else [])]


def value_of(variable: Any) -> Any:
    """Returns a copy. On some backends the converted array would use the variable's own memory."""
    return np.array(keras.ops.convert_to_numpy(variable), dtype=variable.dtype)
