"""The card of an estimator builds it again, with every fitted step. scikit-learn's own predictions are the measure."""

import warnings
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest
from safetensors.numpy import load_file, save_file
from sklearn import linear_model, neural_network, preprocessing
from sklearn.compose import ColumnTransformer
from sklearn.decomposition import PCA
from sklearn.ensemble import RandomTreesEmbedding
from sklearn.feature_extraction.text import TfidfVectorizer
from sklearn.frozen import FrozenEstimator
from sklearn.impute import SimpleImputer
from sklearn.isotonic import IsotonicRegression
from sklearn.pipeline import Pipeline, make_pipeline, make_union
from sklearn.random_projection import SparseRandomProjection

import umbel
from umbel.export.formats.estimator_code import EstimatorCode
from umbel.export.formats.sklearn import export_estimator
from umbel.export.messages import ExportError, ExportRequest, SavedModel
from umbel.frameworks.sklearn import fitted_state

from .exported import evaluate_without_umbel, metric_on_card, write_job

X = np.random.default_rng(0).uniform(1, 2, size=(40, 4))
LABELS = np.array(["ash", "beech", "elm", "ash"] * 10)
TEXTS = [f"patient number{row} has {label} pollen" for row, label in enumerate(LABELS)]
TABLE = pd.DataFrame({"age": X[:, 0], "tree": LABELS})


def frozen(step: Any, inputs: Any = X) -> Any:
    return FrozenEstimator(step.fit(inputs))


def by_column() -> Any:
    columns = [("age", preprocessing.StandardScaler(), ["age"]), ("tree", preprocessing.OneHotEncoder(), ["tree"])]
    return frozen(ColumnTransformer(columns), TABLE)


def classifier(*steps: Any) -> Any:
    return make_pipeline(*steps, linear_model.LogisticRegression())


MODELS: dict[str, tuple[Callable[[], Any], Any, Any]] = {
    "plain": (lambda: linear_model.SGDClassifier(average=True), X, LABELS),
    "ridge": (linear_model.RidgeClassifier, X, LABELS),
    "perceptron": (lambda: neural_network.MLPClassifier((3,), "tanh", max_iter=5), X, LABELS),
    "poisson": (linear_model.PoissonRegressor, X, X.sum(1)),
    "frozen scaler": (lambda: classifier(frozen(preprocessing.StandardScaler())), X, LABELS),
    "imputer": (lambda: classifier(SimpleImputer(), preprocessing.PolynomialFeatures()), X, LABELS),
    "union": (lambda: classifier(make_union(frozen(PCA(2)), frozen(SparseRandomProjection(3)))), X, LABELS),
    "function": (lambda: classifier(preprocessing.FunctionTransformer(np.log1p)), X, LABELS),
    "splines": (lambda: classifier(frozen(preprocessing.SplineTransformer(), X[:, :2])), X[:, :2], LABELS),
    "texts": (lambda: classifier(frozen(TfidfVectorizer(), TEXTS)), TEXTS, LABELS),
    "columns": (lambda: classifier(by_column()), TABLE, LABELS),
    "odd names": (lambda: Pipeline([("model", frozen(PCA(2))), ("class", linear_model.Ridge())]), X, X[:, 0]),
}


def export(model: Any, folder: Path) -> SavedModel:
    """Exports a fitted model, whose own arrays stand in for a job's."""
    arrays = {name: np.asarray(array, order="C") for name, array in fitted_state.get_arrays(model).items()}
    save_file(arrays, folder / "job.safetensors")
    request = ExportRequest("", "", "", 0, {}, [], str(folder / "job.safetensors"), {}, False, str(folder), "")
    return export_estimator(request, model)


@pytest.mark.parametrize("name", MODELS)
def test_the_lines_build_the_fitted_model(name: str, tmp_path: Path) -> None:
    make, inputs, targets = MODELS[name]
    with warnings.catch_warnings(action="ignore"):  # that five steps are too few
        model = make().fit(inputs, targets)
    method = next(name for name in ("predict_proba", "decision_function", "predict") if hasattr(model, name))
    expected = getattr(model, method)(inputs)
    saved = export(model, tmp_path)
    # In an older NumPy, a ufunc does not name its module, so the lines leave it to the reader.
    variables: dict[str, Any] = {"folder": str(tmp_path), "functiontransformer_func": np.log1p}
    exec("\n".join(saved.loading), variables)
    actual = getattr(variables["model"], method)(inputs)
    if expected.dtype.kind == "f":
        np.testing.assert_allclose(actual, expected, rtol=1e-12, atol=1e-12)
    else:
        np.testing.assert_array_equal(actual, expected)
    assert saved.warnings == []
    assert max(map(len, saved.loading)) < 300


def test_a_lambda_is_left_to_the_reader(tmp_path: Path) -> None:
    model = Pipeline([("log", preprocessing.FunctionTransformer(lambda x: np.log(x))), ("fit", linear_model.Ridge())])
    saved = export(model.fit(X, X[:, 0]), tmp_path)
    assert "# Define log_func as the job's code defines log.func." in saved.loading
    variables: dict[str, Any] = {"folder": str(tmp_path), "log_func": np.log}
    exec("\n".join(saved.loading), variables)
    np.testing.assert_array_equal(variables["model"].predict(X), model.predict(X))


def test_a_step_that_needs_a_pickle_is_refused(tmp_path: Path) -> None:
    model = classifier(frozen(RandomTreesEmbedding(2))).fit(X, LABELS)
    with pytest.raises(ExportError, match=r"frozenestimator\.estimators_\.0\.tree_: .* only a pickle can store"):
        export(model, tmp_path)


def test_a_fitted_function_is_not_left_to_the_reader() -> None:
    with pytest.raises(ExportError, match=r"\.f_: .* only a pickle can store"):
        EstimatorCode(classifier(FrozenEstimator(IsotonicRegression().fit(X[:, 0], X[:, 1]))))


ROWS = """
import numpy as np
x = np.random.default_rng(0).normal(size=(60, 5)) * [9, 5, 1, 1, 1] + 3
y = (x[:, 0] + x[:, 1] > 6).astype(int)
"""
CLIENT = """
import umbel
from sklearn import decomposition, frozen, linear_model, metrics, pipeline, preprocessing
pca = frozen.FrozenEstimator(decomposition.PCA(3).fit(x))
steps = [("pca", pca), ("scaler", preprocessing.StandardScaler()), ("line", linear_model.LogisticRegression())]
def train(model, batches):
    for batch in batches:
        model.fit(*batch)
def evaluate(model, batches):
    return {"loss": metrics.log_loss(y, model.predict_proba(x))}
def examples(ctx):
    return [(x, y)], [(x, y)]
app = umbel.sklearn.federate(pipeline.Pipeline(steps), train, evaluate, examples, features=5, classes=[0, 1])
"""


@pytest.mark.process
def test_a_pipeline_with_a_frozen_step_gives_the_loss_on_its_card(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    folder = umbel.simulate(write_job(tmp_path / "job", ROWS + CLIENT, rounds=3), quiet=True).export("served")
    assert load_file(folder / "model.safetensors")["pca.components_"].shape == (3, 5)
    loss = evaluate_without_umbel(folder, "-np.log(model.predict_proba(x)[range(60), y]).mean()", ROWS)
    assert loss == pytest.approx(metric_on_card(folder, "loss"), rel=1e-5)


SCALED_CLIENT = """
import pandas as pd
import umbel
from sklearn import linear_model, metrics
def examples(ctx):
    table = pd.read_csv(ctx.dataset.path)
    return [(ctx.data.scale(table), table["label"])] * 2
def train(model, data):
    model.fit(*data)
def evaluate(model, data):
    return {"loss": metrics.log_loss(data[1], model.predict_proba(data[0]))}
app = umbel.sklearn.federate(linear_model.LogisticRegression(), train, evaluate, examples, classes=[0, 1])
"""


@pytest.mark.process
def test_a_prepared_scaler_is_in_the_lines_of_the_card(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    table = pd.DataFrame({"weight": 70 * X[:, 0], "label": (X[:, 0] > X[:, 1]).astype(int), "age": 30 * X[:, 1]})
    table.to_csv("rows.csv", index=False)
    spec = {"data": {"features": ["age", "weight"]}, "prepare": {"scaling": True}, "config": {"epochs": 1}}
    job = write_job(tmp_path / "job", SCALED_CLIENT, **spec)
    folder = umbel.simulate(job, data={"uppsala": "rows.csv"}, quiet=True).export("served")
    card = (folder / "README.md").read_text("utf-8")
    assert "Then call `model.predict(scale_features(x))`." in card
    assert "config:\n  epochs: 1\n```" in card

    before = "import pandas, sklearn.metrics; table = pandas.read_csv('../rows.csv')"
    loss = "sklearn.metrics.log_loss(table['label'], model.predict_proba(scale_features(x)))"
    losses = evaluate_without_umbel(folder, f"[{loss} for x in (table, table[['age', 'weight']].values)]", before)
    assert losses == pytest.approx([metric_on_card(folder, "loss")] * 2, rel=1e-5)
