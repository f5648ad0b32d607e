"""The adapter for Keras 3, with any of its backends."""

import contextlib
import os
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any

import keras
import numpy as np

from umbel.frameworks.common.adapter import Adapter, Evaluate, Steps, Train, refuse_proximal, until_deadline
from umbel.frameworks.common.arguments import build, gets_context, takes_context
from umbel.frameworks.common.examples import Count, ExamplesOf, Loader
from umbel.frameworks.common.model_builder import ModelBuilder
from umbel.frameworks.common.model_settings import read_settings
from umbel.frameworks.common.returned import metrics_by_name, split_model_and_metrics
from umbel.frameworks.inferred.keras import keras_batches, keras_schedules, keras_steps, keras_trainable
from umbel.frameworks.inferred.keras.kept_callbacks import KeptCallbacks
from umbel.frameworks.inferred.keras.other_optimizers import inner, value_of
from umbel.frameworks.inferred.keras.pooled_normalization import IN_EVALUATE, normalizations
from umbel.frameworks.inferred.keras.process_model import ProcessModel
from umbel.frameworks.keras.frozen import find_frozen_ids
from umbel.frameworks.keras.names import weights_by_name
from umbel.sdk.adapter_state import adapter_state
from umbel.sdk.api import Buffer, Client, Frozen, Tensors, Unsupported, Update
from umbel.sdk.context import Context, call_of, changed, overwrite, rehearsing, seed_call
from umbel.sdk.model_file import ModelFile, Unloaded
from umbel.sdk.reported_metrics import WithRemarks
from umbel.sdk.seeding import seed_globals
from umbel.sdk.solver_check import SolverCheck, is_normalized

REMEDY = (
    "create the model with the job's own factory; if its layers have no explicit names, call "
    "keras.utils.clear_session() first, so that Keras numbers them as in the job"
)


def federate(
    model: keras.Model | Callable[..., Any],
    train: Train,
    evaluate: Evaluate,
    examples: ExamplesOf,
    *,
    steps: Steps = None,
    num_examples: Count = None,
    stops_early: bool | None = None,
) -> Client:
    """Makes a client from the functions of a Keras training script.

    Each round starts with the optimizer as it was compiled. Only an optimizer with a learning-rate schedule continues
    from round to round. Weights are named by their layer, such as ``dense.kernel``.

    Args:
        model: A function that returns a built and compiled model. It gets ``ctx`` if it takes one argument. It may also
            be such a model, whose weights are then the initial ones.
        train: ``train(model, batches)`` trains for one epoch, for example with ``train_on_batch``. It is called
            ``config.epochs`` times a round (by default once), and its batches end early when the round is about to
            close. It may return its loss or metrics, or what ``fit`` returned.
        evaluate: ``evaluate(model, batches)`` returns metrics by name, as means over the examples.
        examples: ``examples(ctx)`` returns this silo's ``(training batches, held-out batches)``. The second may be
            None.
        steps: The number of batches in a round, or a function of ``ctx`` that returns it. With it, ``train`` is called
            once a round instead of once an epoch.
        num_examples: ``num_examples(batches)`` counts the examples in the training data or in the held-out data. The
            first count is the silo's weight in the average. By default, Umbel infers it.
        stops_early: Whether the training can end before its planned steps, as with ``break`` or early stopping. If it
            cannot, an update that the deadline has cut short can be scaled up. By default, Umbel infers it.

    Example:
        ```python
        # keras_client.py
        import keras
        import numpy as np
        import umbel

        def network():
            model = keras.Sequential([keras.Input((1,)), keras.layers.Dense(1, name="dense")])
            model.compile(keras.optimizers.SGD(0.1), "mse")
            return model

        def examples(ctx):
            batches = [(x, 2 * x) for x in ctx.generator.normal(size=(8, 8, 1))]
            return batches, batches

        def train(model, batches):
            for x, y in batches:
                model.train_on_batch(x, y)

        def evaluate(model, batches):
            return {"loss": np.mean([(model.predict_on_batch(x) - y) ** 2 for x, y in batches])}

        app = umbel.keras.federate(network, train, evaluate, examples)
        ```

        >>> run = umbel.simulate(umbel.Job("keras_client:app", rounds=5), quiet=True)
        >>> round(run.model["dense.kernel"].item(), 1)
        2.0
    """
    client = KerasAdapter(model, train, evaluate, examples, steps)
    return client.declare(num_examples, stops_early)


def load[Loaded: keras.Model](model: Loaded, path: str | os.PathLike[str]) -> Loaded:
    """Loads the model of a job into a Keras model, and returns that model.

    It warns if the file lacks trained weights, such as private ones, or if the frozen weights differ from those of the
    training.

    Args:
        model: The model to load into. It must be built.
        path: The ``model.safetensors`` that a job has written.

    Raises:
        UmbelError: A tensor in the file does not fit the model. The model is then unchanged.

    Example:
        With the ``keras_client.py`` of `umbel.keras.federate`:

        >>> from keras_client import network
        >>> run = umbel.simulate(umbel.Job("keras_client:app", rounds=5), quiet=True)
        >>> model = umbel.keras.load(network(), run.path / "model.safetensors")
        >>> round(model.predict_on_batch(np.array([[3.0]])).item(), 1)
        6.0
    """
    file = ModelFile(path)
    file.warn_of(load_file(model, file, REMEDY))
    return model


def load_file(model: Any, file: ModelFile, remedy: str) -> list[Unloaded]:
    """Returns the weights that the file lacks. Raises ModelFileError before it changes any."""
    weights = weights_by_name(model)
    frozen = find_frozen_ids(model)
    shapes = {name: tuple(variable.shape) for name, variable in weights.items()}
    file.check(shapes | {layer.buffer: layer.shape for layer in normalizations(model, weights)}, remedy)
    _assign_weights(model, file.arrays)
    not_loaded = {name: variable for name, variable in weights.items() if name not in file.arrays}
    return [Unloaded(name, partial(value_of, weight), id(weight) not in frozen) for name, weight in not_loaded.items()]


class KerasAdapter(Adapter, ModelBuilder):
    """The client that `umbel.keras.federate` makes."""

    how_frozen = "declared by layer.trainable = False in the factory"
    how_buffers = "declared by add_weight(trainable=False)"

    def __init__(
        self,
        model: keras.Model | Callable[..., Any],
        train: Train,
        evaluate: Evaluate,
        examples: ExamplesOf,
        steps: Steps = None,
    ) -> None:
        super().__init__(train, evaluate, examples, steps)
        # Copies of the client share a given model. Keras would copy it by its config, without its other attributes.
        self._source = (lambda: model) if isinstance(model, keras.Model) else model
        self._knows_round = gets_context(train)
        self._callbacks = KeptCallbacks(train)
        self._holder = ProcessModel(train, shared=not takes_context(self._source))

    def initial(self, ctx: Context) -> dict[str, Any]:
        model = self._get_model(self._same_context(ctx))
        trained = {id(v) for v in model.trainable_weights}
        frozen = find_frozen_ids(model)
        pooled = [layer for layer in normalizations(model, weights_by_name(model)) if layer.is_shared(ctx)]
        tensors = Tensors()
        tensors.addresses = {}
        tensors.settings = read_settings(model)
        for name, variable in weights_by_name(model).items():
            if id(variable) in frozen:
                tensors[name] = Frozen(value_of(variable))
            elif id(variable) in trained:
                tensors[name] = value_of(variable)
            else:
                tensors[name] = Buffer(value_of(variable))
        # A Normalization layer gets one more buffer, from whose mean the statistics of the pooled data follow.
        tensors.update({layer.buffer: Buffer(np.zeros(layer.shape)) for layer in pooled})
        return tensors

    def build_model(self, ctx: Context) -> Any:
        return self._get_model(self._same_context(ctx))

    def check_job(self, job: Context) -> None:
        refuse_proximal(job)

    def fit(self, parameters: dict[str, Any], ctx: Context) -> Update:
        ctx = self._same_context(ctx)
        model = self._get_model(ctx)
        layers = [] if self._holder.has_evaluated else normalizations(model, weights_by_name(model))
        with adapter_state(ctx) as state:
            pooled_statistics_differ = any(layer.differs_from_own(parameters, state, ctx.round) for layer in layers)
        if pooled_statistics_differ:
            self._try_evaluate(parameters, ctx)
        return super().fit(parameters, ctx)

    def _try_evaluate(self, parameters: Mapping[str, Any], ctx: Context) -> None:
        """Finds out whether `evaluate` adapts a Normalization layer, before a training uses the pooled statistics.

        Such a layer is evaluated with the silo's own statistics, so it has to be trained with those too. `_measure`
        notes it in the holder's ``unpooled``. The metrics and any changes to the context are discarded.
        """
        batches = self._examples.test(ctx)
        saved_context = changed(ctx)
        batches = batches if self._held_out_count(batches) else self._examples.train(ctx)
        if isinstance(batches, Iterator):  # an evaluation would never end
            return
        # A job that never evaluates needs no working `evaluate`.
        with rehearsing(ctx, ctx.round), contextlib.suppress(Exception):
            self._measure(parameters, batches, ctx)
        overwrite(ctx, saved_context)  # whose generator begins again
        seed_call(ctx)

    def _fit(self, parameters: dict[str, Any], ctx: Context) -> Update:
        refuse_proximal(ctx)
        model = self._load_model(parameters, ctx, ctx.round)
        holder = self._holder
        state = self._state
        self._reset_optimizer_and_seeds(ctx)
        layers = normalizations(model, weights_by_name(model))
        # The layers that `evaluate` adapts are marked in the silo's state here, since only a training commits it.
        state |= {name: np.ones((), np.uint8) for name in holder.unpooled}
        # These carry frozen layers, optimizers and schedules from round to round, and warn of what they cannot carry.
        with (
            keras_trainable.carried(model, holder.trainable, state),
            holder.others.training(state, ctx),
            keras_schedules.carried(
                model, holder.optimizer, state, ctx, knows_round=self._knows_round, kept=self._callbacks
            ),
            self._callbacks.noticing_others(model, ctx),
            holder.others.noticing_settings(ctx),
            keras_batches.ending_early(),
            contextlib.ExitStack() as stack,
        ):
            for layer in layers:
                stack.enter_context(layer.collecting(parameters, state, ctx))
            metrics = self._train_epochs(model, ctx)
        _check_frozen(model, parameters)
        arrays = {name: value_of(v) for name, v in weights_by_name(model).items() if name in parameters}
        for layer in (layer for layer in layers if layer.buffer in parameters):
            # The server multiplies by the silo's weight. This factor turns any such weight into the number of examples.
            factor = self.num_examples(ctx) / call_of(ctx).weight if call_of(ctx).weight else 1.0
            arrays[layer.buffer] = layer.contribution(parameters, state, ctx.round, factor)
        return Update(arrays, metrics)

    def _train_epochs(self, model: Any, ctx: Context) -> dict[str, float]:
        metrics: dict[str, float] = {}
        steps = 0
        solver = SolverCheck(ctx)
        for epoch in self._epochs(ctx):
            epoch.at_stop = lambda: setattr(model, "stop_training", True)  # `fit` checks this after each step
            model.reset_metrics()
            returned = None
            # FedNova needs the number of optimizer steps, and assumes that they are those of SGD.
            counts_before = _step_counts(model) if is_normalized(ctx) else None
            with keras_steps.watching() as stepped, until_deadline(ctx):
                returned = self._train(model, epoch, ctx)
            if counts_before is not None:
                steps += _steps_since(counts_before, model, solver)
            if solver.active:
                # The optimizers beside the compiled one, as in a custom loop.
                for other in stepped.keys() - _step_counts(model).keys():
                    settings = keras_steps.settings_of(other, at_rest=not stepped[other])
                    solver.observe(settings, keras_steps.first_weight(other))
            named = _name_keras_metrics(returned, model)
            trained, metrics = split_model_and_metrics(named, lambda value: _is_model(value, model))
            if isinstance(trained, list):
                model.set_weights(trained)
            elif trained not in (None, model) and _shapes(trained) == _shapes(model):  # others are parts or wrappers
                model.set_weights(trained.get_weights())
        if steps:
            call_of(ctx).counter.recount(steps)
        return metrics

    def _measure(self, parameters: Mapping[str, Any], batches: Loader, ctx: Context) -> Mapping[str, float]:
        model = self._load_model(parameters, ctx)
        with adapter_state(ctx) as state:
            self._callbacks.restore(state, ctx)
            keras_schedules.restore_count(self._holder.optimizer, state)
        model.reset_metrics()
        layers = normalizations(model, weights_by_name(model))
        # If `evaluate` calls `adapt`, it replaces the pooled statistics by the silo's own.
        before = {layer: layer.values() for layer in layers if layer.buffer in parameters and layer.is_shared(ctx)}
        self._holder.has_evaluated = True
        try:
            with self._holder.others.evaluating(state):
                measured: Mapping[str, float] = _name_keras_metrics(self._evaluate(model, batches, ctx), model)
        finally:
            adapted = {layer.unpooled for layer in before if not np.array_equal(layer.values(), before[layer])}
            self._holder.unpooled |= adapted
        named = metrics_by_name(measured)
        if isinstance(named, Mapping):
            measured = WithRemarks(named)
            measured.remarks = (IN_EVALUATE,) if adapted else ()
            measured.may_be_averaged = True
        return measured

    def _get_model(self, ctx: Context) -> Any:
        if self._holder.model is None:
            seed_globals(ctx.seed, 0, "")  # as at the server, because frozen weights are not sent and must be equal
            with keras_steps.watching():  # it may hand optimizer.iterations to a loss
                model = build(self._source, ctx)
            seed_call(ctx)
            if not model.built or not model.weights:  # a subclassed model may be built while its layers are not
                raise ValueError("the Keras model has no weights yet; add a keras.Input, or call it on a batch")
            self._holder.hold(model)
        return self._holder.model

    def _reset_optimizer_and_seeds(self, ctx: Context) -> None:
        """Resets the optimizer, and seeds the layers' own generators by the round. So a restart does not change a
        round's result."""
        self._holder.reset_optimizer()
        for variable in self._holder.model.variables:
            if variable.path.endswith("seed_generator_state"):
                variable.assign(ctx.generator.integers(2**32, size=variable.shape, dtype=np.uint32))

    def _load_model(self, parameters: Mapping[str, Any], ctx: Context, training_round: int = 0) -> Any:
        model = self._get_model(ctx)
        _check_frozen(model, parameters)
        _assign_weights(model, parameters, training_round)
        return model


def _check_frozen(model: Any, parameters: Mapping[str, Any]) -> None:
    """Checks that every weight that is not sent is frozen.

    Raises:
        Unsupported: Such a weight is trainable.
    """
    frozen = find_frozen_ids(model)
    for name, variable in weights_by_name(model).items():
        if name not in parameters and id(variable) not in frozen:
            raise Unsupported(
                f"{name!r} was frozen when the model was created, or is not in the job's; leave it trainable in the "
                "factory, and write layer.trainable = False in `train`"
            )


def _step_counts(model: Any) -> dict[Any, int]:
    """Returns the model's optimizer, if it has one, with the number of its steps."""
    optimizer = inner(getattr(model, "optimizer", None))
    return {} if optimizer is None else {optimizer: int(keras.ops.convert_to_numpy(optimizer.iterations))}


def _steps_since(before: Mapping[Any, int], model: Any, solver: SolverCheck) -> int:
    """Returns the steps of one call of `train`, which may have compiled another optimizer, and checks its settings."""
    for optimizer, count in _step_counts(model).items():
        count_before = before.get(optimizer, 0)
        if count > count_before:
            solver.observe(keras_steps.settings_of(optimizer, at_rest=not count_before))
            return count - count_before
    return 0


def _assign_weights(model: Any, arrays: Mapping[str, Any], training_round: int = 0) -> None:
    """Sets weights by their names. ``training_round`` is 0 if they are for predictions.

    A Normalization layer computes with constants that it has derived from its weights, and compiled functions hold
    these constants too. So both are made again if its weights change.
    """
    weights = weights_by_name(model)
    layers = normalizations(model, weights)
    before = [layer.values() for layer in layers]
    for layer in layers:
        arrays = {**arrays, **layer.pooled(arrays, training_round)}
    for name, variable in weights.items():
        if name in arrays:
            variable.assign(arrays[name])
    if not all(map(np.array_equal, before, (layer.values() for layer in layers), strict=True)):
        for pooled in layers:
            pooled.layer.finalize_state()
        model.train_function = None
        model.test_function = None
        model.predict_function = None


def _shapes(model: Any) -> list[tuple[int, ...]]:
    return [tuple(variable.shape) for variable in model.weights]


def _is_model(returned: Any, model: Any) -> bool:
    """Whether a script has returned a model, or the weights that its `get_weights` gives."""
    if isinstance(returned, list):
        return [getattr(array, "shape", None) for array in returned] == _shapes(model)
    return isinstance(returned, keras.Model)


def _name_keras_metrics(returned: Any, model: Any) -> Any:
    """Returns metrics by name, if a script returns what `fit`, `evaluate` or `train_on_batch` gave: the history, from
    which the last values are taken, or the plain numbers."""
    history = returned.history if isinstance(returned, keras.callbacks.History) else returned
    if isinstance(history, dict):
        return {name: value[-1] if value and isinstance(value, list) else value for name, value in history.items()}
    numbers = returned if isinstance(returned, list) else [returned]
    # Keras 3.6 gives them as arrays without dimensions.
    if all(isinstance(number, float | np.floating | np.ndarray) and np.ndim(number) == 0 for number in numbers):
        # The numbers have no names. They get those of the model's metrics only if they are the same values.
        named = {name: float(value) for name, value in model.get_metrics_result().items()}
        if sorted(named.values()) == sorted(map(float, numbers)):
            return named
    return returned
