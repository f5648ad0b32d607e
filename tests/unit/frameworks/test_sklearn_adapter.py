"""The estimators of scikit-learn that can be trained over silos learn as they would alone."""

import warnings

import numpy as np
import pandas as pd
import pytest
from scipy import sparse
from sklearn.compose import make_column_transformer
from sklearn.decomposition import PCA
from sklearn.ensemble import RandomForestClassifier
from sklearn.feature_extraction.text import HashingVectorizer, TfidfVectorizer
from sklearn.frozen import FrozenEstimator
from sklearn.linear_model import ElasticNet, LogisticRegression, SGDClassifier
from sklearn.neural_network import MLPClassifier
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import OneHotEncoder, StandardScaler
from sklearn.svm import SVC

import umbel.sklearn
from umbel import Buffer, Context, Unsupported
from umbel.sdk.api import ReturnError

pytestmark = pytest.mark.filterwarnings("default")

DRAW = np.random.default_rng(0)
X = 100 + 50 * DRAW.normal(size=(90, 4))
Y = (X @ [1.0, -2.0, 0.5, 3.0] > 250).astype(int)


def whole(model, batches):
    model.fit(*batches[0])


def federate(model, train=whole, classes=(0, 1), inputs=X):
    score = lambda model, batches: {"accuracy": model.score(*batches[0])}  # noqa: E731
    data = [(inputs, Y)]
    return umbel.sklearn.federate(model, train, score, lambda ctx: (data, data), features=4, classes=classes)


def first(app):
    made = app.initial(Context())
    return {name: np.array(value.array if isinstance(value, Buffer) else value) for name, value in made.items()}


def trained(app, rounds=1):
    parameters = first(app)
    for number in range(1, rounds + 1):
        update = app.fit({name: array.copy() for name, array in parameters.items()}, Context(round=number))
        parameters = {name: np.array(array) for name, array in update.parameters.items()}
    return parameters


@pytest.mark.parametrize(
    "model",
    [
        LogisticRegression(),
        make_pipeline(StandardScaler(), SGDClassifier(loss="log_loss", random_state=0)),
        make_pipeline(StandardScaler(), MLPClassifier((8,), random_state=0, max_iter=50, learning_rate_init=0.05)),
    ],
    ids=lambda model: type(model).__name__,
)
def test_an_estimator_without_partial_fit_trains_by_fit(model):
    app = federate(model)
    parameters = trained(app, 2)
    assert {n: a.shape for n, a in parameters.items()} == {n: a.shape for n, a in first(app).items()}
    assert app.evaluate(parameters, Context()).metrics["accuracy"] > 0.85


SLOWLY = {"max_iter": 60, "learning_rate_init": 0.01}
BY_SCORE = {"max_iter": 100, "learning_rate_init": 0.05, "early_stopping": True, "n_iter_no_change": 50}


@pytest.mark.parametrize("options", [SLOWLY, BY_SCORE], ids=["loss", "score"])
def test_a_perceptron_does_not_stop_because_of_what_created_its_arrays(options):
    model = MLPClassifier((8,), random_state=0, **options)
    app = federate(model, inputs=(X - 100) / 50)
    assert app.evaluate(trained(app), Context()).metrics["accuracy"] > 0.85


def test_fit_continues_from_the_received_weights():
    steps = []
    app = federate(LogisticRegression(), lambda model, b: steps.append(model.fit(*b[0]).n_iter_[0]))
    trained(app, 2)
    assert steps[1] < steps[0] / 2


@pytest.mark.parametrize(("classes", "labels"), [((0, 2, 3), "0, 1"), ((1, 2), "0, 1")])
@pytest.mark.parametrize("model", [LogisticRegression(), SGDClassifier()])
def test_fit_with_other_classes_than_the_jobs_is_refused(model, classes, labels):
    app = federate(model, classes=classes)
    with pytest.raises(ReturnError, match=f"this silo's labels are {labels}, and the model's classes {classes[0]}, "):
        trained(app)


def test_all_silos_use_the_mean_scale():
    app = federate(make_pipeline(StandardScaler(), LogisticRegression()))
    agreed = first(app) | {"standardscaler.mean_": np.full(4, 7.0), "standardscaler.scale_": np.full(4, 2.0)}
    update = app.fit(agreed, Context(round=2)).parameters
    assert update["standardscaler.mean_"].tolist() == [7.0] * 4
    assert isinstance(app.initial(Context())["standardscaler.mean_"], Buffer)
    np.testing.assert_allclose(trained(app)["standardscaler.mean_"], X.mean(0))


def test_averaged_sgd_continues_as_in_scikit_learn_alone():
    options = {"learning_rate": "constant", "eta0": 1e-3, "average": True, "shuffle": False}
    app = federate(SGDClassifier(**options), lambda model, b: model.partial_fit(X / 100, Y, classes=[0, 1]) and None)
    alone = SGDClassifier(**options)
    for _ in range(3):
        alone.partial_fit(X / 100, Y, classes=[0, 1])
    np.testing.assert_allclose(trained(app, 3)["coef_"], alone.coef_, rtol=1e-12)


def test_a_regressor_has_no_classes():
    assert trained(federate(ElasticNet(), classes=None))["coef_"].shape == (4,)


@pytest.mark.parametrize(
    ("model", "remedy"),
    [
        (RandomForestClassifier(2), "RandomForestClassifier has no weights .* use a linear model"),
        (SVC(kernel="linear"), "SVC computes its weights from its examples"),
        (make_pipeline(PCA(2), SGDClassifier()), "what PCA learns cannot be averaged .*FrozenEstimator"),
    ],
)
def test_an_estimator_that_cannot_be_averaged_is_refused_at_the_start(model, remedy):
    with pytest.raises(Unsupported, match=remedy):
        federate(model).initial(Context())


FRAME = pd.DataFrame(X, columns=["a", "b", "c", "d"]).assign(kind=np.where(Y, "new", "old"))
COLUMNS = make_column_transformer((StandardScaler(), ["a", "b"]), (OneHotEncoder(), ["kind"]))
WORDS = np.array([f"{kind} {number}" for number, kind in enumerate(FRAME["kind"])])


@pytest.mark.parametrize(
    ("model", "inputs"),
    [
        (make_pipeline(StandardScaler(), LogisticRegression()), FRAME[["a", "b", "c", "d"]]),
        (make_pipeline(StandardScaler(with_mean=False), LogisticRegression(C=100)), sparse.csr_matrix(X)),
        (make_pipeline(StandardScaler(with_mean=False), LogisticRegression(C=100)), sparse.csr_array(X)),
        (make_pipeline(FrozenEstimator(COLUMNS.fit(FRAME)), LogisticRegression()), FRAME),
        (make_pipeline(HashingVectorizer(n_features=4, norm=None), LogisticRegression()), WORDS),
    ],
    ids=["frame", "sparse matrix", "sparse array", "named columns", "words"],
)
def test_examples_need_not_be_plain_arrays(model, inputs):
    app = federate(model, inputs=inputs)
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        warnings.filterwarnings("ignore", "'C' was deprecated")  # this test's own argument, from scikit-learn 1.10 on
        parameters = trained(app, 2)
        evaluation = app.evaluate(parameters, Context())
    assert (app.num_examples(Context()), evaluation.num_examples) == (90, 90)
    assert evaluation.metrics["accuracy"] > 0.85


@pytest.mark.parametrize("step", [COLUMNS, TfidfVectorizer()], ids=lambda step: type(step).__name__)
def test_a_first_step_whose_result_cannot_be_averaged_is_refused(step):
    with pytest.raises(Unsupported, match=r"cannot be averaged over silos; fit it on .*FrozenEstimator.*`features`"):
        federate(make_pipeline(step, LogisticRegression())).initial(Context())


def test_a_frozen_step_that_adds_columns_says_how_to_declare_them():
    """It adds two. scikit-learn 1.6 takes a single one for the intercept, so only the update's shape is refused."""
    widening = make_column_transformer(("passthrough", ["a", "b"]), (StandardScaler(), [0]), (OneHotEncoder(), [2]))
    model = make_pipeline(FrozenEstimator(widening.fit(FRAME[["a", "b", "kind"]])), LogisticRegression())
    data = [(FRAME[["a", "b", "kind"]], Y)]
    ctx = Context(round=1, data=umbel.DataNames(features=("a", "b", "kind")))

    def fit(**declared):
        app = umbel.sklearn.federate(model, whole, lambda *_: {}, lambda: (data, None), classes=[0, 1], **declared)
        return app.fit(app.initial(ctx), ctx)

    with pytest.raises(ValueError, match="the number of columns that its frozen steps output"):
        fit()
    assert fit(features=5).parameters["logisticregression.coef_"].shape == (1, 5)
