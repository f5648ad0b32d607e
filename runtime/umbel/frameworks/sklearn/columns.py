"""Makes an estimator know the declared names of its columns, so that scikit-learn itself refuses any other order."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import numpy as np

from umbel.frameworks.sklearn.fitted_state import parts
from umbel.sdk.api import Unsupported
from umbel.sdk.data_names import DataMismatch, is_frame, listed
from umbel.sdk.reported_metrics import Remark

BY_POSITION = Remark(
    "columns by position",
    "the data has named columns, but the job declares none, so the silos' columns are matched by position and nothing "
    "checks their order; list them in spec.data.features",
)


def name(model: Any, features: Sequence[str]) -> None:
    """Names the inputs of a model whose arrays exist. A first step that was fitted before keeps its own names."""
    first = parts(model)[0][1]
    if features and getattr(first, "n_features_in_", None) == len(features) and not hasattr(first, "feature_names_in_"):
        first.feature_names_in_ = np.array(features, dtype=object)


def check_classes(classes: Any, declared: Sequence[str]) -> None:
    """Raises Unsupported if ``classes`` are the declared names, and scikit-learn would sort them into another order."""
    if classes is None or not declared:
        return
    labels, numbers = np.unique(classes).tolist(), list(range(len(declared)))
    names = [str(label) for label in labels]
    if labels != numbers and set(names) == set(declared) and names != list(declared):
        raise Unsupported(
            f"classes: scikit-learn would sort them as {listed(names)}, but spec.data.classes has {listed(declared)}; "
            f"give their numbers, classes=range({len(declared)}), as ctx.data.class_numbers makes them"
        )


def check(model: Any, features: Sequence[str]) -> None:
    """Raises DataMismatch if a trained model got other columns than the declared ones. `fit` accepts any."""
    first = parts(model)[0][1]
    found = list(vars(first).get("feature_names_in_", features))
    if features and found != list(features):
        raise DataMismatch(
            f"spec.data.features: the model was fitted to the columns {listed(found)}, and the job declares "
            f"{listed(features)}; give it ctx.data.select_features(table)"
        )


def are_named(model: Any, batches: Any) -> bool:
    """Whether the training data has a DataFrame for inputs, or the model has just been fitted to one."""
    while type(batches) in (list, tuple) and batches:
        batches = batches[0]
    first = parts(model)[0][1]
    selects_by_name = hasattr(first, "feature_names_in_") and type(first).__name__ == "FrozenEstimator"
    return not selects_by_name and (is_frame(batches) or "feature_names_in_" in vars(first))
