"""Lets a linear classifier be trained by `fit` in a silo that lacks some of the job's classes.

scikit-learn would fit a smaller model, whose rows belong to other classes. Here the rows of the classes that the silo
has are trained against each other, and the other rows keep the received weights. For a softmax model that is sound:
among some of its classes, their rows alone give the probabilities.
"""

from functools import partial
from typing import Any

import numpy as np
from sklearn import linear_model
from sklearn.base import clone

from umbel.frameworks.sklearn.fitted_state import uses_averaged_sgd

SOFTMAX = (linear_model.LogisticRegression,)
ONE_VS_REST = (linear_model.SGDClassifier, linear_model.Perceptron)
SINGLE_CLASS = "_umbel_single_class"  # a classifier's attribute: whether each `fit` so far had only one class


def patch_fit(classifier: Any) -> None:
    """Replaces the `fit` of a classifier that has the received weights. Other kinds of estimators stay as they are."""
    if isinstance(classifier, SOFTMAX + ONE_VS_REST) and not uses_averaged_sgd(classifier):
        classifier.fit = partial(_fit, classifier)


def had_one_class(classifier: Any) -> bool:
    """Whether `fit` was called, and never had anything to learn."""
    return bool(vars(classifier).get(SINGLE_CLASS))


def _fit(classifier: Any, X: Any, y: Any, *arguments: Any, **options: Any) -> Any:
    """Trains the rows of the classes in ``y``. The arguments have scikit-learn's names, which a script may use."""
    labels = np.unique(y)
    vars(classifier)[SINGLE_CLASS] = len(labels) < 2 and vars(classifier).get(SINGLE_CLASS, True)
    # Multi-label targets, all classes, and unknown labels are left to scikit-learn.
    if np.squeeze(y).ndim > 1 or not set(labels.tolist()) < set(classifier.classes_.tolist()):
        return type(classifier).fit(classifier, X, y, *arguments, **options)
    if len(labels) < 2:
        return classifier
    present = np.isin(classifier.classes_, labels)
    softmax = isinstance(classifier, SOFTMAX)
    weights = _get_weights(classifier)
    received = weights[present]
    # A model of two classes has one row: the difference of two softmax rows, or one class against the other.
    # The softmax rows 1 and 5 become 4. If that is trained to 6, they become −3 and 3, and with their old mean 0 and 6.
    to_one_row = 1 if softmax else 0.5
    smaller = clone(classifier)
    by_class = getattr(smaller, "class_weight", None)
    if isinstance(by_class, dict):  # it must not name a missing class
        smaller.class_weight = {label: by_class.get(label, 1.0) for label in labels.tolist()}
    _set_weights(smaller, np.diff(received, axis=0) * to_one_row if len(labels) == 2 else received, classifier)
    trained = _get_weights(smaller.fit(X, y, *arguments, **options))
    if len(labels) == 2:
        trained = np.vstack([-trained, trained]) / (2 * to_one_row)
    if softmax:  # a common shift of the rows changes nothing here, but would against the missing classes
        trained += received.mean(axis=0) - trained.mean(axis=0)
    weights[present] = trained
    _set_weights(classifier, weights, classifier)
    if hasattr(smaller, "n_iter_"):
        classifier.n_iter_ = smaller.n_iter_
    return classifier


def _get_weights(classifier: Any) -> Any:
    """Returns a row for each class: its coefficients, and then its intercept."""
    coefficients = np.atleast_2d(classifier.coef_)
    return np.column_stack([coefficients, np.broadcast_to(classifier.intercept_, len(coefficients))])


def _set_weights(classifier: Any, weights: Any, like: Any) -> None:
    classifier.coef_ = np.ascontiguousarray(weights[:, :-1], like.coef_.dtype)
    has_intercepts = np.ndim(like.intercept_)  # some keep a single 0 with fit_intercept=False
    classifier.intercept_ = weights[:, -1].astype(like.intercept_.dtype) if has_intercepts else like.intercept_
