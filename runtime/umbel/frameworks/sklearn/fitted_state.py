"""Reads and sets what a fitted scikit-learn estimator or pipeline has learned, as arrays by name."""

from collections.abc import Iterator, Mapping
from functools import partial
from typing import Any

import numpy as np
from sklearn.base import ClusterMixin
from sklearn.exceptions import NotFittedError
from sklearn.feature_extraction.text import HashingVectorizer
from sklearn.impute import SimpleImputer
from sklearn.pipeline import FeatureUnion, Pipeline
from sklearn.utils.validation import check_is_fitted

from umbel.sdk.api import Unsupported

LINEAR = ("coef_", "intercept_")
LAYERS = ("coefs_", "intercepts_")
# Averaged SGD has the mean of its iterates in `coef_`, and the current one in private attributes: by name in the job.
SGD_ITERATE = {"standard_coef_": "_standard_coef", "standard_intercept_": "_standard_intercept"}
SCALERS = {
    "StandardScaler": ("mean_", "scale_"),
    "MinMaxScaler": ("min_", "scale_"),
    "MaxAbsScaler": ("scale_",),
    "RobustScaler": ("center_", "scale_"),
    "SimpleImputer": ("statistics_",),
}
# What a scaler also knows of its data, and does not need in order to transform.
DATA_SUMMARIES = ("n_samples_seen_", "var_", "data_min_", "data_max_", "data_range_", "max_abs_")
MODEL_REMEDY = "use a linear model or a perceptron of scikit-learn, or write an umbel.Client"
FREEZE_REMEDY = "fit it on public data and wrap it in sklearn.frozen.FrozenEstimator"
WIDTH_REMEDY = (
    "if it takes text or named columns, also set `features` of umbel.sklearn.federate to the number of columns that "
    "it outputs"
)


def list_steps(model: Any) -> list[tuple[str, Any]]:
    """Returns (prefix of the names, estimator) for each step. The last one predicts."""
    if not isinstance(model, Pipeline):
        return [("", model)]
    return [(f"{name}.", step) for name, step in model.steps if step not in (None, "passthrough")]


def first_step(model: Any) -> Any:
    return list_steps(model)[0][1]


def final_step(model: Any) -> Any:
    return list_steps(model)[-1][1]


def uses_averaged_sgd(model: Any) -> bool:
    return bool(getattr(model, "average", False)) and hasattr(model, "_standard_coef")


def refuse_clustering(model: Any) -> None:
    if isinstance(model, ClusterMixin):
        raise _no_weights_error(model)


def get_arrays(model: Any) -> dict[str, Any]:
    """Returns the estimator's own arrays by name: ``coef_``, or ``coefs_.0`` for layers. In a pipeline the step's name
    comes first.

    Raises Unsupported if the estimator has no weights that could be averaged.
    """
    *scalers, (prefix, predictor) = list_steps(model)
    arrays = {}
    for scaler_prefix, scaler in scalers:
        for name, array in iter_scaler_arrays(scaler):
            arrays[scaler_prefix + name] = array
    for name, array in _get_weights(predictor).items():
        arrays[prefix + name] = array
    return arrays


def iter_scaler_arrays(step: Any) -> Iterator[tuple[str, Any]]:
    """Yields the arrays of a preprocessing step, by attribute. Raises Unsupported if they cannot be averaged."""
    kind = type(step).__name__
    if kind in SCALERS:
        for name in SCALERS[kind]:
            array = getattr(step, name, None)
            if isinstance(array, np.ndarray):  # an imputer may keep its constant as an object
                yield name, array.astype(np.float64) if array.dtype == object else array
        return
    learnt = [value for name, value in vars(step).items() if _is_fitted_attribute(name)]
    if kind != "FrozenEstimator" and any(isinstance(value, np.ndarray | list | dict) for value in learnt):
        raise _no_mean_error(step)


def _is_fitted_attribute(name: str) -> bool:
    return name.endswith("_") and not name.startswith("_") and name != "feature_names_in_"


def _no_mean_error(step: Any) -> Unsupported:
    return Unsupported(f"what {type(step).__name__} learns cannot be averaged over silos; {FREEZE_REMEDY}")


def _no_weights_error(model: Any) -> Unsupported:
    return Unsupported(f"{type(model).__name__} has no weights that could be averaged over silos; {MODEL_REMEDY}")


def drop_fitted_steps(model: Any) -> Any:
    """Returns a pipeline without its first steps that can transform already, because they learn nothing or were fitted
    before.

    Call this before anything is fitted.
    """
    steps = model.steps if isinstance(model, Pipeline) else []
    first = next((i for i, (_, step) in enumerate(steps) if not _can_transform(step)), 0)
    return model[first:] if first else model


def _can_transform(step: Any) -> bool:
    # HashingVectorizer learns nothing, but scikit-learn 1.6 does not declare that.
    if step in (None, "passthrough") or isinstance(step, HashingVectorizer):
        return True
    try:
        check_is_fitted(step)
    except NotFittedError:
        return False
    return True


def check_scalers(model: Any) -> None:
    """Checks that whatever the first step of a pipeline learns can be averaged.

    Raises:
        Unsupported: The step is not a supported scaler.
    """
    step = first_step(model)
    if len(list_steps(model)) > 1 and type(step).__name__ not in SCALERS:
        raise Unsupported(f"{_no_mean_error(step)}; {WIDTH_REMEDY}")


def refuse_nested_scalers(model: Any) -> None:
    """Rejects a scaler nested inside a step of a freshly fitted pipeline, because its arrays are never sent.

    Raises:
        Unsupported: The pipeline has such a scaler.
    """
    for _, step in list_steps(model)[:-1]:
        for inner in _iter_nested_steps(step):
            if type(inner).__name__ in SCALERS and getattr(inner, "strategy", "") != "constant":
                raise Unsupported(
                    f"{type(inner).__name__} is within a {type(step).__name__}, so what it learns would not be in the "
                    f"job's model; make it a step of the outer pipeline, or {FREEZE_REMEDY}"
                )


def _iter_nested_steps(step: Any) -> Iterator[Any]:
    """Yields the steps of a nested pipeline or union, at any depth. A frozen one counts as a single step."""
    if type(step) not in (Pipeline, FeatureUnion):
        return
    named_steps = step.steps if type(step) is Pipeline else step.transformer_list
    for _, inner in named_steps:
        yield inner
        yield from _iter_nested_steps(inner)


def _get_weights(model: Any) -> dict[str, Any]:
    # SVC, for example, computes `coef_` from its support vectors.
    if isinstance(getattr(type(model), "coef_", None), property):
        raise Unsupported(
            f"{type(model).__name__} computes its weights from its examples, which must stay in the silo; "
            f"{MODEL_REMEDY}"
        )
    weights = {name: np.asarray(getattr(model, name)) for name in LINEAR if hasattr(model, name)}
    for name in LAYERS:
        weights |= {f"{name}.{layer}": array for layer, array in enumerate(getattr(model, name, ()))}
    if not weights:
        raise _no_weights_error(model)
    if uses_averaged_sgd(model):
        weights |= {name: getattr(model, attribute) for name, attribute in SGD_ITERATE.items()}
        weights["t_"] = np.asarray(int(model.t_))
    return weights


def has_decaying_rate(model: Any) -> bool:
    """Whether an SGD estimator's learning rate falls with its count of steps, which is not among its arrays."""
    schedule = getattr(model, "learning_rate", None) if hasattr(model, "eta0") else None
    return schedule in ("optimal", "invscaling") and hasattr(model, "t_") and not uses_averaged_sgd(model)


def set_arrays(model: Any, parameters: Mapping[str, Any]) -> None:
    """Sets the arrays of a model that has them already, in the shapes that it needs."""
    *scalers, (prefix, predictor) = list_steps(model)
    for scaler_prefix, scaler in scalers:
        _load_scaler(scaler, {name: parameters[scaler_prefix + name] for name, _ in iter_scaler_arrays(scaler)})
    for name, array in _get_weights(predictor).items():
        # A job that an older version has started lacks the iterate of averaged SGD, which then starts at the mean.
        value = parameters.get(f"{prefix}{name}", parameters.get(f"{prefix}{name.removeprefix('standard_')}"))
        if name == "t_":
            predictor.t_ = 1.0 if value is None else float(value)
        elif name.partition(".")[0] in LAYERS:
            array[...] = value
        else:
            attribute = SGD_ITERATE.get(name, name)
            shape = np.shape(getattr(predictor, attribute))
            setattr(predictor, attribute, np.array(value, dtype=array.dtype).reshape(shape))
    if uses_averaged_sgd(predictor):
        _restore_average(predictor)


def _restore_average(sgd: Any) -> None:
    """Sets the private arrays from which averaged SGD continues its mean."""
    sgd._average_coef = sgd.coef_.reshape(sgd._standard_coef.shape)
    sgd._average_intercept = sgd.intercept_.reshape(sgd._standard_intercept.shape)
    if sgd.t_ <= sgd.average and np.array_equal(sgd.intercept_, sgd._standard_intercept):
        # The averaging has not begun. A fit of several classes then relies on these two being one array.
        sgd.intercept_ = sgd._standard_intercept
        sgd._average_coef = np.zeros_like(sgd._standard_coef)
        sgd._average_intercept = np.zeros_like(sgd._standard_intercept)


def _load_scaler(step: Any, values: Mapping[str, Any]) -> None:
    """Sets the scale. Unless it is still the initial one of all zeros, `fit` is patched so that it keeps that scale."""
    for name, value in values.items():
        setattr(step, name, value.copy())
    if any(np.any(value) for value in values.values()):
        step.fit = lambda *_, **__: step
        step.partial_fit = step.fit
        step.fit_transform = lambda inputs, *_, **__: step.transform(inputs)


def indicate_all_features(model: Any) -> None:
    """Gives each SimpleImputer with ``add_indicator`` a column for every feature, whichever inputs it is fitted to.

    scikit-learn adds one only for the features in which it has seen a missing value. Those differ between silos, and
    the model's shape is fixed before any data is seen. A column that is always zero does not change the predictions.
    """
    for _, step in list_steps(model)[:-1]:
        if isinstance(step, SimpleImputer) and step.add_indicator and not _can_transform(step):
            step.transform = partial(_with_all_indicators, step)


def _with_all_indicators(step: Any, inputs: Any) -> Any:
    step.indicator_.features_ = np.arange(step.n_features_in_)
    return type(step).transform(step, inputs)


def remove_patches(model: Any) -> None:
    """Makes a loaded model a plain one of scikit-learn, which can be pickled and fitted again. What its scalers know of
    the dummy data that created their arrays is removed."""
    for _, step in list_steps(model)[:-1]:
        if type(step).__name__ in SCALERS:
            for name in ("fit", "partial_fit", "fit_transform", "transform", *DATA_SUMMARIES):
                vars(step).pop(name, None)


def forget_training(estimator: Any) -> None:
    """Makes a perceptron's next `fit` start again from its weights. Otherwise it would compare its loss with that of
    the dummy data that created the arrays, and soon stop because it is not better."""
    progress = vars(estimator)
    if progress.pop("_optimizer", None) is None:
        return
    progress.update(t_=0, loss_curve_=[], _no_improvement_count=0)
    if estimator.early_stopping:
        progress.update(validation_scores_=[], best_validation_score_=-np.inf)
    else:
        progress.update(best_loss_=np.inf)
