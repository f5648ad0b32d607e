"""Makes estimators whose arrays exist before any data is seen."""

import warnings
from collections.abc import Sequence
from contextlib import AbstractContextManager
from typing import Any

import numpy as np
from sklearn.base import clone
from sklearn.linear_model import SGDClassifier, SGDRegressor
from sklearn.neural_network import MLPClassifier, MLPRegressor

from umbel.common.contracts import failure_codes
from umbel.frameworks.common.arguments import build
from umbel.frameworks.inferred.unsaved_values import noticing
from umbel.frameworks.sklearn import columns, fitted_state
from umbel.sdk.api import Unsupported, WrongResult
from umbel.sdk.context import Context, call_of
from umbel.sdk.reported_metrics import Remark
from umbel.sdk.solver_check import SolverCheck, SolverSettings


def require_warm_start(estimator: Any) -> None:
    """Raises WrongResult for an estimator of scikit-learn's own that cannot continue from given weights."""
    if not type(estimator).__module__.startswith("sklearn.") or hasattr(estimator, "partial_fit"):
        return
    if getattr(estimator, "solver", None) == "liblinear":
        raise WrongResult(failure_codes.NO_WARM_START, 'solver="liblinear"')
    if not getattr(estimator, "warm_start", False):
        raise WrongResult(failure_codes.NO_WARM_START, type(estimator).__name__)


def check_solver(estimator: Any, ctx: Context) -> None:
    """Gives a notice if the strategy assumes another optimizer than the one that the estimator is known to use."""
    if isinstance(estimator, MLPClassifier | MLPRegressor):
        kind = "SGD" if estimator.solver == "sgd" else f"solver={estimator.solver!r}"
        settings = SolverSettings(kind, momentum=estimator.momentum, nesterov=estimator.nesterovs_momentum)
    elif isinstance(estimator, SGDClassifier | SGDRegressor):
        constant = estimator.learning_rate in ("constant", "adaptive")
        settings = SolverSettings("SGD" if constant else "a learning rate that changes with each step")
    else:
        return
    SolverCheck(ctx).observe(settings)


def warn_of_schedule_resets(estimator: Any, knows_round: bool, ctx: Context) -> AbstractContextManager[None]:
    """Watches one call of ``train``, and warns of schedules that the next round's new estimator will lack.

    Args:
        knows_round: Whether ``train`` receives the context, and so can configure the estimator for each round.
    """
    is_perceptron = isinstance(estimator, MLPClassifier | MLPRegressor)
    if is_perceptron and estimator.solver == "sgd" and estimator.learning_rate != "constant":
        text = f"learning_rate={estimator.learning_rate!r} restarts in each round; to lower the rate over all "
        call_of(ctx).report.add(Remark("schedule", text + "rounds, compute learning_rate_init from ctx.round"))

    def read_hyperparameters() -> dict[str, str]:
        settings = estimator.get_params() if hasattr(estimator, "get_params") and not knows_round else {}
        return {name: repr(value) for name, value in settings.items() if isinstance(value, float)}

    # A hyperparameter that differs after the call is a schedule that `train` has written by hand.
    remedy = "set it before each fit, from ctx.round"
    return noticing(read_hyperparameters, "the next round's estimator lacks", remedy, ctx)


class Estimators:
    """A factory of the job's estimator. The arguments are those of `umbel.sklearn.federate`."""

    def __init__(
        self, model: Any, features: int | None, classes: Sequence[Any] | None, outputs: int | None, dtype: Any
    ) -> None:
        self._source = model
        self._features = features
        self._dtype = dtype
        self.classes = None if classes is None else np.asarray(classes)
        if self.classes is not None and self.classes.ndim != 1:
            raise TypeError(f"classes={classes!r}: list the labels, as in classes=[0, 1]")
        self._target_shape = () if outputs in (None, 1) else (outputs,)

    def allocate(self, ctx: Context) -> Any:
        """Returns a new estimator whose arrays exist. scikit-learn creates them only when the estimator is fitted."""
        features = self._features or len(ctx.data.features)
        if not features:
            raise Unsupported("the model's inputs are unknown; list them in spec.data.features, or pass `features=`")
        columns.check_classes(self.classes, ctx.data.classes)
        is_estimator = hasattr(self._source, "get_params") and not isinstance(self._source, type)
        model = clone(self._source) if is_estimator else build(self._source, ctx)
        predictor = fitted_state.final_step(model)
        fitted_state.refuse_clustering(predictor)
        fitted_state.indicate_all_features(model)
        # One call of `partial_fit` is cheapest, but it refuses these two settings, and a pipeline has none.
        is_balanced = getattr(predictor, "class_weight", None) == "balanced"
        needs_fit = getattr(predictor, "early_stopping", False) or is_balanced
        if predictor is model and hasattr(predictor, "partial_fit") and not needs_fit:
            self._partial_fit_zeros(model, features)
        else:
            self._fit_noise(model, features)
        if hasattr(predictor, "get_params") and "warm_start" in predictor.get_params():
            predictor.set_params(warm_start=True)  # `fit` then continues from the received weights
        fitted_state.forget_training(predictor)
        columns.set_feature_names(model, ctx.data.features)
        return model

    def _partial_fit_zeros(self, model: Any, features: int) -> None:
        if self.classes is None:
            model.partial_fit(np.zeros((1, features), self._dtype), np.zeros((1, *self._target_shape)))
        else:
            inputs = np.zeros((len(self.classes), features), self._dtype)
            model.partial_fit(inputs, self.classes, classes=self.classes)

    def _fit_noise(self, model: Any, features: int) -> None:
        """Fits the model to noise, with ten examples of every class. Only the shape of the result matters."""
        num_classes = 1 if self.classes is None else len(self.classes)
        generator = np.random.default_rng(0)
        noise = generator.normal(size=(10 * num_classes, features)).astype(self._dtype)
        positive = generator.uniform(1, 2, size=(10, *self._target_shape))  # as a Gamma regression needs
        targets = positive if self.classes is None else np.tile(self.classes, 10)
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            unfitted_steps = fitted_state.drop_fitted_steps(model)
            try:
                model.fit(noise, targets)
            except Exception:  # the pipeline begins with texts or named columns instead of numbers
                fitted_state.check_scalers(unfitted_steps)
                unfitted_steps.fit(noise, targets)
            else:
                fitted_state.refuse_nested_scalers(model)
