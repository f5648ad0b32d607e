"""What helps against an exception of another library is said beside it."""

import numpy as np
import pytest
from sklearn.linear_model import LogisticRegression, SGDClassifier
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import StandardScaler

import umbel.sklearn
from umbel import Context
from umbel.client.reporting import notices

X, Y = np.eye(4, dtype=np.float32), np.array([0, 1, 0, 1])


def by_parts(model, batches):
    for inputs, labels in batches:
        model.partial_fit(inputs, labels, classes=[0, 1])


def at_once(model, batches):
    for inputs, labels in batches:
        model.fit(inputs, labels)


@pytest.mark.parametrize(
    ("model", "train", "features", "remedy"),
    [
        (SGDClassifier(), by_parts, 4, "as in dtype=np.float32"),
        (make_pipeline(StandardScaler(), SGDClassifier()), by_parts, 4, "call `fit`"),
        (SGDClassifier(), by_parts, 5, "`features` of umbel.sklearn.federate is the number of columns"),
        (LogisticRegression(), at_once, 5, "`features` of umbel.sklearn.federate is the number of columns"),
    ],
)
def test_a_faulty_call_of_scikit_learn(model, train, features, remedy):
    app = umbel.sklearn.federate(
        model, train, lambda *_: {}, lambda: ([(X, Y)], None), features=features, classes=[0, 1]
    )
    first = {name: np.array(getattr(value, "array", value)) for name, value in app.initial(Context()).items()}
    with pytest.raises((TypeError, ValueError, AttributeError)) as caught:
        app.fit(first, Context(round=1))
    told, _ = notices.raised(caught.value)
    assert remedy in told
    assert "(test_remedies.py, line " in told


def test_classes_are_the_labels_and_not_their_number():
    with pytest.raises(TypeError, match=r"classes=2: list the labels"):
        umbel.sklearn.federate(SGDClassifier(), by_parts, at_once, lambda: None, features=4, classes=2)


@pytest.mark.frameworks
def test_a_module_that_the_factory_cannot_make():
    import torch

    import umbel.torch

    def made(factory):
        return umbel.torch.federate(factory, by_parts, at_once, lambda: None).initial(Context())

    with pytest.raises(TypeError) as caught:
        made(torch.nn.Linear)
    message, _ = notices.raised(caught.value)
    assert "the factory needs (in_features, out_features)" in message
    with pytest.raises(TypeError, match="the model's factory returned a tuple; return the module alone"):
        made(lambda: (torch.nn.Linear(1, 1), 0.1))
