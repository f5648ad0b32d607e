"""Makes an estimator know the declared names of its columns, so that scikit-learn itself refuses any other order.

Without a declaration, it records the names that the estimator gets, for `umbel.core.columns` to compare. Those of the
silo's table would not do, since `train` may select or order its columns.
"""

import inspect
import json
from collections.abc import Sequence
from functools import partial
from typing import Any

import numpy as np
from sklearn.preprocessing import FunctionTransformer

from umbel.frameworks.sklearn.fitted_state import first_step, list_steps
from umbel.sdk.api import Unsupported
from umbel.sdk.data_names import DataMismatch, is_frame, listed
from umbel.sdk.reported_metrics import Remark

BY_POSITION = Remark(
    "columns by position",
    "the data has named columns, but the job declares none, so the silos' columns are matched by position, and not "
    "every difference between them is found; list them in spec.data.features",
)
FIT_METHODS = ("fit", "partial_fit", "fit_transform", "transform")
PREDICT_METHODS = ("predict", "predict_proba", "predict_log_proba", "decision_function", "transform")
RECORDED = "_umbel_columns"  # the attribute of a first step that has got a DataFrame
MAX_BYTES = 32 * 1024  # of all names as JSON; half of what an update's header may have


def set_feature_names(model: Any, features: Sequence[str]) -> None:
    """Names the inputs of a model whose arrays exist. A first step that was fitted before keeps its own names."""
    first = first_step(model)
    if features and getattr(first, "n_features_in_", None) == len(features) and not hasattr(first, "feature_names_in_"):
        first.feature_names_in_ = np.array(features, dtype=object)


def check_classes(classes: Any, declared: Sequence[str]) -> None:
    """Checks that scikit-learn, which sorts class labels, keeps the declared order of the classes.

    Raises:
        Unsupported: ``classes`` are the declared names, and sorting would change their order.
    """
    if classes is None or not declared:
        return
    labels = np.unique(classes).tolist()
    numbers = list(range(len(declared)))
    names = [str(label) for label in labels]
    if labels != numbers and set(names) == set(declared) and names != list(declared):
        raise Unsupported(
            f"classes: scikit-learn would sort them as {listed(names)}, but spec.data.classes has {listed(declared)}; "
            f"pass their numbers, classes=range({len(declared)}), as returned by ctx.data.class_numbers"
        )


def check_feature_names(model: Any, features: Sequence[str]) -> None:
    """Checks that a trained model was fitted to the declared columns, since `fit` accepts any columns.

    Raises:
        DataMismatch: The model got other columns.
    """
    first = first_step(model)
    fitted_names = list(vars(first).get("feature_names_in_", features))
    if features and fitted_names != list(features):
        raise DataMismatch(
            f"spec.data.features: the model was fitted to the columns {listed(fitted_names)}, and the job declares "
            f"{listed(features)}; fit it on ctx.data.select_features(table)"
        )


def record_input_columns(model: Any, methods: Sequence[str]) -> None:
    """Makes the first step record the columns that it gets. `partial_fit` and `transform` would keep no names."""
    first = _positional_step(model)
    for method in methods:
        if hasattr(first, method):
            # A partial, because a bound method might not unpickle.
            wrapper: Any = partial(_note, first, method, vars(first).get(method))
            wrapper.__signature__ = inspect.signature(getattr(first, method))  # scikit-learn looks for `sample_weight`
            wrapper.__name__ = method  # by which its scorers tell probabilities from classes
            setattr(first, method, wrapper)


def _note(step: Any, method: str, earlier_patch: Any, X: Any, *arguments: Any, **options: Any) -> Any:
    """Records the columns of ``X``. Then calls the method, or an ``earlier_patch`` of it such as that of `scalers`."""
    if is_frame(X):
        names = list(X.columns)
        before = getattr(step, RECORDED, [])
        if names != before and set(names) == set(before):  # the same columns in another order
            raise DataMismatch(f"the model got {listed(before)} and then {listed(names)}; list spec.data.features")
        setattr(step, RECORDED, names)
    wrapped = earlier_patch or partial(getattr(type(step), method), step)
    return wrapped(X, *arguments, **options)


def get_recorded_columns(model: Any) -> tuple[str, ...]:
    """Returns the recorded names of the columns, or those of a new model that `train` has fitted. There are
    none unless they are all text, as in scikit-learn, and fit into an update's header."""
    first = _positional_step(model)
    names = list(getattr(first, RECORDED, getattr(first, "feature_names_in_", ())))
    if not all(isinstance(name, str) for name in names) or len(json.dumps(names)) > MAX_BYTES:
        return ()
    # A name from a badly decoded file may have surrogates, which UTF-8 cannot hold.
    return tuple(name.encode(errors="replace").decode() for name in names)


def _positional_step(model: Any) -> Any:
    """Returns the first step if it takes its columns by position, and None if it may select them by name."""
    (_, first), *later = list_steps(model)
    packages = ("sklearn.preprocessing.", "sklearn.impute.") if later else ("sklearn.",)
    return first if type(first).__module__.startswith(packages) and not isinstance(first, FunctionTransformer) else None


def has_named_columns(model: Any, batches: Any) -> bool:
    """Whether the training data has a DataFrame for inputs, or the model has just been fitted to one."""
    while type(batches) in (list, tuple) and batches:
        batches = batches[0]
    first = first_step(model)
    selects_by_name = hasattr(first, "feature_names_in_") and type(first).__name__ == "FrozenEstimator"
    return not selects_by_name and (is_frame(batches) or "feature_names_in_" in vars(first))
