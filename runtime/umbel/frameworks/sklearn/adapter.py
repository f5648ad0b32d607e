"""The adapter for scikit-learn: a linear model or a multi-layer perceptron, alone or as the last step of a pipeline."""

import os
import warnings
from collections.abc import Collection, Mapping, Sequence
from typing import Any

import numpy as np

from umbel.common.contracts import failure_codes
from umbel.frameworks.common.adapter import Adapter, Evaluate, Steps, Train, refuse_proximal, until_deadline
from umbel.frameworks.common.arguments import gets_context, takes_context
from umbel.frameworks.common.examples import Count, ExamplesOf, Loader
from umbel.frameworks.common.model_builder import ModelBuilder
from umbel.frameworks.common.returned import split_model_and_metrics
from umbel.frameworks.sklearn import columns, fitted_state, missing_classes, scalers
from umbel.frameworks.sklearn.estimators import Estimators, check_solver, require_warm_start, warn_of_schedule_resets
from umbel.sdk.api import Buffer, Client, ReturnError, Update
from umbel.sdk.context import Context, call_of
from umbel.sdk.model_file import ModelFile, ModelFileError
from umbel.sdk.reported_metrics import Remark

ONE_CLASS = Remark("one class", "", failure_codes.SINGLE_CLASS, of_data=True)
SGD_STEPS = "sgd/t_"  # in the silo's state, so that `partial_fit` continues its schedule; `fit` resets it anyway


def federate(
    model: Any,
    train: Train,
    evaluate: Evaluate,
    examples: ExamplesOf,
    *,
    features: int | None = None,
    classes: Sequence[Any] | None,
    outputs: int | None = None,
    dtype: Any = np.float64,
    steps: Steps = None,
    num_examples: Count = None,
    stops_early: bool | None = None,
    pool_scalers: bool = True,
) -> Client:
    """Makes a client from the functions of a scikit-learn training script.

    The model's shape must be known before any data is seen, so ``features``, ``classes``, ``outputs`` and ``dtype``
    describe the data. Each round starts with a new optimizer.

    Args:
        model: An unfitted estimator, its class, a pipeline that ends with one, or a function that makes one.
        train: ``train(model, batches)`` trains for one epoch. It calls ``partial_fit`` for each batch, or ``fit`` for
            all data, which continues from the received weights. It is called ``config.epochs`` times a round (by
            default once), and its batches end early when the round is about to close. It may return its loss or
            metrics.
        evaluate: ``evaluate(model, batches)`` returns metrics by name, as means over the examples. Like ``train``, it
            also gets ``ctx`` if it takes a third argument.
        examples: ``examples(ctx)`` returns this silo's ``(training batches, held-out batches)``. The second may be
            None.
        features: The number of input columns, by default that of ``spec.data.features``. If a pipeline begins with
            texts or named columns, it is the number of columns that its first steps make of them.
        classes: All classes of a classifier, even if a silo lacks some. None for a regressor.
        outputs: The number of columns of a regressor's targets, if there are several.
        dtype: The type of the inputs.
        steps: The number of batches in a round, or a function of ``ctx`` that returns it. With it, ``train`` is called
            once a round instead of once an epoch.
        num_examples: ``num_examples(batches)`` counts the examples in the training data or in the held-out data. The
            first count is the silo's weight in the average. By default, Umbel infers it.
        stops_early: Whether the training can end before its planned steps, as with ``break`` or early stopping. If it
            cannot, an update that the deadline has cut short can be scaled up. By default, Umbel infers it.
        pool_scalers: Whether a pipeline's scalers and imputers get the statistics of the pooled data. A job in which
            they cannot is refused. With False, each silo fits them once, and the strategy combines these values.

    Example:
        ```python
        # sklearn_client.py
        import numpy as np
        import umbel
        from sklearn.linear_model import SGDClassifier

        def examples(ctx):
            batches = [(x, (x[:, 0] > 0).astype(int)) for x in ctx.generator.normal(size=(4, 25, 2))]
            return batches[:3], batches[3:]

        def train(model, batches):
            for x, y in batches:
                model.partial_fit(x, y, classes=[0, 1])

        def evaluate(model, batches):
            return {"accuracy": np.mean([model.score(x, y) for x, y in batches])}

        app = umbel.sklearn.federate(SGDClassifier(), train, evaluate, examples, features=2, classes=[0, 1])
        ```

        >>> run = umbel.simulate(umbel.Job("sklearn_client:app", rounds=3, metrics=["accuracy"]), quiet=True)
        >>> run.history[-1]["accuracy"] > 0.8
        True
    """
    estimators = Estimators(model, features, classes, outputs, dtype)
    client = SklearnAdapter(estimators, train, evaluate, examples, steps, pool_scalers=pool_scalers)
    return client.declare(num_examples, stops_early)


def load(
    model: Any,
    path: str | os.PathLike[str],
    *,
    features: int | None = None,
    classes: Sequence[Any] | None,
    outputs: int | None = None,
    dtype: Any = np.float64,
) -> Any:
    """Returns the model of a job as a fitted estimator or pipeline.

    If the job has declared its features, or its silos had the same columns, these are the model's
    ``feature_names_in_``. So it refuses a DataFrame with other columns or another order.

    Args:
        model: The model that the job gave to `federate`. If that is a function which needs the context, call it
            yourself: ``classifier(umbel.Context(config={...}))``.
        path: The ``model.safetensors`` that a job has written.
        features: The number of input columns, as given to `federate`.
        classes: All classes, or None for a regressor, as given to `federate`.
        outputs: The number of columns of a regressor's targets, as given to `federate`.
        dtype: The type of the inputs, as given to `federate`.

    Raises:
        UmbelError: The file does not fit the model.

    Example:
        With the ``sklearn_client.py`` of `umbel.sklearn.federate`:

        >>> from sklearn.linear_model import SGDClassifier
        >>> run = umbel.simulate(umbel.Job("sklearn_client:app", rounds=3, metrics=["accuracy"]), quiet=True)
        >>> model = umbel.sklearn.load(SGDClassifier(), run.path / "model.safetensors", features=2, classes=[0, 1])
        >>> model.predict([[-2.0, 0.0], [2.0, 0.0]]).tolist()
        [0, 1]
    """
    if not hasattr(model, "get_params") and takes_context(model):
        raise TypeError(
            "umbel.sklearn.load: the model's function needs the context; call the function, and pass its result"
        )
    file = ModelFile(path)
    estimator = Estimators(model, features, classes, outputs, dtype).allocate(Context(data=file.names))
    return load_file(estimator, file, "pass the model, features and classes that the job passed to `federate`")


def load_file(estimator: Any, file: ModelFile, remedy: str) -> Any:
    """Fills an allocated estimator for predictions, and returns it. Raises ModelFileError."""
    arrays = fitted_state.get_arrays(estimator)
    shapes = {name: array.shape for name, array in (arrays | scalers.create_buffers(estimator)).items()}
    file.check(shapes, remedy)
    for name in arrays:  # the files of older jobs lack the iterate and the step count of averaged SGD
        if name not in file.arrays and name.rpartition(".")[2] not in (*fitted_state.SGD_ITERATE, "t_"):
            raise ModelFileError(f"{file.path}: has no {name!r}; a private tensor is only in the silo's own file")
    fitted_state.set_arrays(estimator, file.arrays)
    scalers.prepare_for_prediction(estimator, file.arrays)
    fitted_state.remove_patches(estimator)
    return estimator


class SklearnAdapter(Adapter, ModelBuilder):
    """The client that `umbel.sklearn.federate` makes."""

    how_buffers = "inferred from the estimator: the statistics of scalers, and counts of steps"

    def __init__(
        self,
        estimators: Estimators,
        train: Train,
        evaluate: Evaluate,
        examples: ExamplesOf,
        steps: Steps = None,
        *,
        pool_scalers: bool = True,
    ) -> None:
        super().__init__(train, evaluate, examples, steps)
        self._estimators = estimators
        self._knows_round = gets_context(train)
        self._pool_scalers = pool_scalers

    def initial(self, ctx: Context) -> dict[str, Any]:
        model = self._estimators.allocate(self._same_context(ctx))
        arrays = {name: self._initial_value(name, array) for name, array in fitted_state.get_arrays(model).items()}
        statistics = scalers.create_buffers(model) if self._pool_scalers else {}
        return arrays | {name: Buffer(array) for name, array in statistics.items()}

    def build_model(self, ctx: Context) -> Any:
        return self._estimators.allocate(self._same_context(ctx))

    def check_job(self, job: Context) -> None:
        refuse_proximal(job)

    def check_model(self, job: Context, zeros: Collection[str] | None = None) -> None:
        model = self._estimators.allocate(self._same_context(Context(config=job.config, seed=job.seed, data=job.data)))
        require_warm_start(fitted_state.final_step(model))
        if self._pool_scalers:
            # The check asks only which arrays the initial model has set, so ones stand in for their values.
            arrays = fitted_state.get_arrays(model)
            preset = () if zeros is None else arrays.keys() - zeros
            placeholders = {name: np.full_like(array, name in preset) for name, array in arrays.items()}
            fitted_state.set_arrays(model, placeholders)
            scalers.check_poolable(model, job)

    def _initial_value(self, name: str, array: Any) -> Any:
        """Returns the initial value of one array. A linear model starts at zero. Layers keep the estimator's random
        values, because from zero all their neurons would stay equal."""
        attribute = name.rpartition(".")[2]
        if attribute.isdigit():  # a layer, such as "coefs_.0"
            return array.copy()
        if attribute == "t_":  # SGD counts its steps from 1
            return Buffer(np.ones_like(array))
        is_of_scaler = any(attribute in attributes for attributes in fitted_state.SCALERS.values())
        return Buffer(np.zeros_like(array)) if is_of_scaler else np.zeros_like(array)

    def _fit(self, parameters: dict[str, Any], ctx: Context) -> Update:
        refuse_proximal(ctx)
        model = self._load_model(parameters, ctx)
        predictor = fitted_state.final_step(model)
        if self._pool_scalers:
            scalers.check_poolable(model, ctx)
            scalers.prepare_for_training(model, parameters, call_of(ctx).local_parameters, ctx.round)
        require_warm_start(predictor)
        check_solver(predictor, ctx)
        missing_classes.patch_fit(predictor)
        if not ctx.data.features:
            columns.record_input_columns(model, columns.FIT_METHODS)
        if fitted_state.has_decaying_rate(predictor):
            predictor.t_ = float(self._state.get(SGD_STEPS, 1))

        metrics: dict[str, float] = {}
        for epoch in self._epochs(ctx):
            returned = None
            try:
                with until_deadline(ctx), warn_of_schedule_resets(predictor, self._knows_round, ctx):
                    returned = self._train(model, epoch, ctx)
            except ValueError as error:
                self._check_classes(model, error)
                raise
            trained, metrics = split_model_and_metrics(returned, lambda part: hasattr(part, "get_params"))
            model = model if trained is None else trained
            self._check_classes(model)
            columns.check_feature_names(model, ctx.data.features)

        if not ctx.data.features and columns.has_named_columns(model, self._examples.as_returned(ctx)):
            call_of(ctx).report.add(columns.BY_POSITION)
        call_of(ctx).report.columns = () if ctx.data.features else columns.get_recorded_columns(model)
        fitted = fitted_state.final_step(model)  # not `predictor`, if `train` has returned a new model
        if fitted_state.has_decaying_rate(fitted):
            self._state[SGD_STEPS] = np.asarray(fitted.t_)
        if missing_classes.had_one_class(predictor) and not call_of(ctx).counter.stopped:
            call_of(ctx).report.add(ONE_CLASS)
        arrays = {name: array for name, array in fitted_state.get_arrays(model).items() if name in parameters}
        arrays |= self._collect_statistics(model, parameters, ctx)
        return Update({name: _reshape_like(array, parameters[name]) for name, array in arrays.items()}, metrics)

    def _collect_statistics(self, model: Any, parameters: Mapping[str, Any], ctx: Context) -> dict[str, Any]:
        """Returns the buffers that the silo sends for the scalers of a trained model."""
        # The server multiplies by the silo's weight. This factor turns any such weight into the number of examples.
        has_preprocessing = len(fitted_state.list_steps(model)) > 1
        factor = self.num_examples(ctx) / call_of(ctx).weight if call_of(ctx).weight and has_preprocessing else 1.0
        call_of(ctx).report.add(*scalers.record_round(model, parameters, ctx.round, self._state))
        buffers = scalers.compute_contributions(model, parameters, ctx.round, self._state, factor)
        if self._pool_scalers:
            call_of(ctx).report.add(*scalers.report_unpooled(model, parameters, call_of(ctx).local_parameters))
        return buffers

    def _check_classes(self, model: Any, error: ValueError | None = None) -> None:
        """Checks that the model was fitted to the job's classes, since its weights would otherwise mean something else.

        Args:
            error: The exception that scikit-learn raised, if any.

        Raises:
            ReturnError: The classes differ.
        """
        predictor = fitted_state.final_step(model)
        classes = self._estimators.classes
        labels = getattr(predictor, "classes_", None)
        if classes is None or not isinstance(labels, np.ndarray) or np.array_equal(labels, np.unique(classes)):
            return
        if not set(labels.tolist()) <= set(classes.tolist()):
            remedy = "list the labels of all silos in `classes` of umbel.sklearn.federate"
        elif hasattr(predictor, "partial_fit"):
            remedy = "if some are missing here, call `partial_fit` with `classes` instead of `fit`"
        else:
            remedy = "a silo may lack classes if it fits the linear classifier that is passed to `train`"
        raise ReturnError(
            f"this silo's labels are {_abbreviate(labels)}, and the model's classes {_abbreviate(classes)}; {remedy}"
        ) from error

    def _measure(self, parameters: Mapping[str, Any], batches: Loader, ctx: Context) -> Mapping[str, float]:
        model = self._load_model(parameters, ctx)
        scalers.prepare_for_prediction(model, parameters)
        if not ctx.data.features:
            columns.record_input_columns(model, columns.PREDICT_METHODS)
        metrics = self._evaluate(model, batches, ctx)
        call_of(ctx).report.columns = () if ctx.data.features else columns.get_recorded_columns(model)
        return metrics

    def _load_model(self, parameters: Mapping[str, Any], ctx: Context) -> Any:
        model = self._estimators.allocate(ctx)
        fitted_state.set_arrays(model, parameters)
        # These would compare the silo's data with the dummy data on which the arrays were allocated.
        warnings.filterwarnings("ignore", "X has feature names, but|X does not have valid feature names")
        return model


def _reshape_like(array: Any, like: Any) -> Any:
    """Returns the weights in the model's shape. One column of targets gives them another dimension."""
    if array.size == like.size:
        return array.reshape(like.shape)
    if array.ndim > like.ndim:
        outputs = f"outputs={array.shape[0]}"
        raise ReturnError(f"the targets have several columns; pass their number to umbel.sklearn.federate: {outputs}")
    return array


def _abbreviate(classes: Any) -> str:
    """Returns the first classes, as a text of bounded length."""
    shown = [str(value)[:20] for value in classes[:10]]
    return ", ".join(shown) + (" …" if len(classes) > 10 else "")
