"""scikit-learn over silos that differ: scalers of the pooled data, missing classes, and loading the result."""

import pickle
from typing import NamedTuple

import numpy as np
import pytest
import yaml
from contexts import make_context
from safetensors.numpy import load_file, save_file
from scipy.special import softmax
from sklearn.base import clone
from sklearn.impute import SimpleImputer
from sklearn.linear_model import ElasticNet, LogisticRegression, SGDClassifier
from sklearn.neural_network import MLPClassifier
from sklearn.pipeline import make_pipeline, make_union
from sklearn.preprocessing import MaxAbsScaler, MinMaxScaler, RobustScaler, StandardScaler

import umbel
import umbel.sklearn
from umbel import Buffer, Context
from umbel.errors import UmbelError
from umbel.sdk.api import ReturnError, Unsupported
from umbel.sdk.context import call_of

pytestmark = pytest.mark.filterwarnings("ignore::sklearn.exceptions.ConvergenceWarning")

DRAW = np.random.default_rng(0)


def ward(age, size):
    """The features: an age, one that is constant in each ward, one that is so everywhere, and one far from 0."""
    x = np.c_[DRAW.normal(age, 4, size), np.full(size, -age), np.full(size, 0.1), DRAW.normal(1e4, 1, size)]
    return x, (DRAW.random(size) < 0.2 + age / 150).astype(int)


WARDS = [ward(10, 40), ward(45, 150), ward(80, 70)]
X = np.concatenate([x for x, _ in WARDS])


def federate(model, data, train=lambda model, data: model.fit(*data), **shape):
    shape = {"features": 4, "classes": [0, 1]} | shape
    return umbel.sklearn.federate(model, train, lambda m, d: {"score": m.score(*d)}, lambda: (data, data), **shape)


def first_step_name(pipeline):
    name, _ = pipeline.steps[0]
    return name


class Result(NamedTuple):
    arrays: dict
    notices: set


def fedavg(model, silos, rounds, absent=lambda number: (), private=(), **options):
    """Returns the model after so many rounds of FedAvg, and the notices or their codes."""
    apps = [federate(model, data, **options) for data in silos]
    notices = set()
    states = [{} for _ in silos]
    arrays = {name: it.array if isinstance(it, Buffer) else it for name, it in apps[0].initial(Context()).items()}
    for number in range(1, rounds + 1):
        present = [index for index in range(len(apps)) if index not in absent(number)]
        updates = []
        for index in present:
            ctx = make_context(round=number, rounds=rounds, state=states[index], local_parameters=private)
            updates.append(apps[index].fit({name: array.copy() for name, array in arrays.items()}, ctx).parameters)
            notices |= {remark.code.name if remark.code else remark.text for remark in call_of(ctx).report.remarks}
        sizes = [len(silos[index][1]) for index in present]
        arrays = {name: np.asarray(np.average([it[name] for it in updates], 0, sizes)) for name in arrays}
    return Result(arrays, notices)


@pytest.mark.parametrize("schedule", ["optimal", "invscaling"])
def test_a_decaying_learning_rate_continues_as_in_the_plain_script(schedule):
    def train(model, data):
        model.partial_fit(*data, classes=[0, 1])

    x, y = WARDS[1]
    data = x / 1e4, y
    plain = SGDClassifier(loss="log_loss", learning_rate=schedule, eta0=0.1, alpha=0.01, shuffle=False)
    arrays, _ = fedavg(clone(plain), [data, data], 3, train=train)
    for _ in range(3):
        train(plain, data)
    np.testing.assert_allclose(arrays["coef_"], plain.coef_, rtol=1e-9)


def loaded(model, arrays, tmp_path, **shape):
    save_file({name: np.array(it, order="C") for name, it in arrays.items()}, tmp_path / "model.safetensors")
    return umbel.sklearn.load(model, tmp_path / "model.safetensors", **{"features": 4, "classes": [0, 1]} | shape)


@pytest.mark.parametrize(
    ("scaler", "rounds"),
    [
        (StandardScaler(), 1),
        (StandardScaler(), 3),
        (StandardScaler(with_mean=False), 2),
        (StandardScaler(with_std=False), 2),
    ],
    ids=str,
)
def test_a_scaler_ends_with_the_scale_of_the_pooled_data(scaler, rounds, tmp_path):
    model = make_pipeline(scaler, SGDClassifier(random_state=0))
    arrays, notices = fedavg(model, WARDS, rounds)
    found = loaded(model, arrays, tmp_path)[0].transform(X)
    np.testing.assert_allclose(found, clone(scaler).fit_transform(X), rtol=1e-6, atol=1e-6)
    assert not notices


def test_schedules_that_restart_in_each_round_get_a_notice():
    (notice,) = fedavg(MLPClassifier(2, solver="sgd", learning_rate="invscaling", max_iter=1), WARDS, 1).notices
    assert "'invscaling' restarts" in notice
    (notice,) = fedavg(
        SGDClassifier(), WARDS, 1, train=lambda model, data: model.fit(*data).set_params(eta0=0.5)
    ).notices
    assert "has changed eta0" in notice


def test_a_small_spread_far_from_zero_is_not_lost():
    x, y = WARDS[1]
    shifted = x + 1e10
    silos = [(shifted.copy(), y) for _ in range(2)]
    arrays, _ = fedavg(make_pipeline(StandardScaler(), SGDClassifier()), silos, 2)
    assert arrays["standardscaler.scale_"] == pytest.approx(StandardScaler().fit(shifted).scale_, rel=1e-4)


@pytest.mark.parametrize(
    "steps", [(SimpleImputer(), StandardScaler()), (StandardScaler(), SimpleImputer())], ids=["first", "second"]
)
def test_missing_values_are_imputed_and_scaled_as_in_the_pooled_data(steps, tmp_path):
    shares = (0.6, 0.1, 0)
    silos = [(np.where(DRAW.random(x.shape) < it, np.nan, x), y) for (x, y), it in zip(WARDS, shares, strict=True)]
    model, inputs = make_pipeline(*steps, SGDClassifier()), np.concatenate([x for x, _ in silos])
    found = loaded(model, fedavg(model, silos, 3).arrays, tmp_path)[:-1].transform(inputs)
    np.testing.assert_allclose(found, clone(model)[:-1].fit_transform(inputs), atol=1e-6)


def test_a_scaler_that_is_fitted_batch_by_batch_sees_all_batches():
    def by_batches(model, data):
        for x, y in zip(*(np.array_split(it, 4) for it in data), strict=True):
            model[-1].partial_fit(model[0].partial_fit(x).transform(x), y, classes=[0, 1])

    arrays, _ = fedavg(make_pipeline(StandardScaler(), SGDClassifier()), WARDS, 2, train=by_batches)
    assert arrays["standardscaler.scale_"] == pytest.approx(StandardScaler().fit(X).scale_, rel=1e-6)


def test_a_silo_that_misses_the_first_round_still_counts():
    scaler = StandardScaler()
    model = make_pipeline(scaler, SGDClassifier(max_iter=2))
    arrays, _ = fedavg(model, WARDS, 20, absent=lambda number: [2] if number == 1 else [])
    assert arrays[f"{first_step_name(model)}.scale_"] == pytest.approx(clone(scaler).fit(X).scale_, rel=0.02)


@pytest.mark.parametrize("missed", [1, 2])
def test_a_silo_that_has_missed_a_round_says_that_it_counts_less(missed):
    model = make_pipeline(StandardScaler(), SGDClassifier(max_iter=2))
    arrays, (notice,) = fedavg(model, WARDS, 3, absent=lambda number: [2] if number == missed else [])
    assert arrays["standardscaler.mean_"][0] < 0.9 * X[:, 0].mean()
    assert "StandardScaler weights the silos by how often" in notice


def test_a_private_scale_sends_no_statistics():
    model = make_pipeline(StandardScaler(), SGDClassifier())
    arrays, notices = fedavg(model, WARDS[:1], 2, private=["*.mean_", "*.scale_"])
    assert not arrays["standardscaler.pooled_statistics_"].any()
    x, _ = WARDS[0]
    assert arrays["standardscaler.mean_"] == pytest.approx(x.mean(axis=0))
    assert not notices


def test_a_job_keeps_the_scale_of_the_model_that_it_starts_from():
    model = make_pipeline(StandardScaler(), SGDClassifier())
    initial = arrays = fedavg(model, WARDS, 3).arrays
    app = federate(model, WARDS[0])
    for number in range(1, 6):
        ctx = Context(round=number)
        arrays = app.fit(dict(arrays), ctx).parameters
        assert not call_of(ctx).report.remarks
    np.testing.assert_allclose(arrays["standardscaler.mean_"], initial["standardscaler.mean_"])


def test_a_model_of_an_earlier_release_keeps_its_scale(tmp_path):
    model = make_pipeline(StandardScaler(), SGDClassifier())
    earlier = {name: it for name, it in fedavg(model, WARDS, 1).arrays.items() if "pooled" not in name}
    ctx = Context(round=2)
    update = federate(model, WARDS[0]).fit(dict(earlier), ctx).parameters
    assert not call_of(ctx).report.remarks
    assert update.keys() == earlier.keys()
    assert (update["standardscaler.scale_"] == earlier["standardscaler.scale_"]).all()
    assert (loaded(model, earlier, tmp_path)[0].scale_ == earlier["standardscaler.scale_"]).all()


def test_a_scale_that_is_only_averaged_fails_the_job():
    model = make_pipeline(StandardScaler(), SGDClassifier())
    (notice,) = fedavg(model, WARDS, 2, train=lambda model, data: clone(model).fit(*data)).notices
    assert notice == "StatisticsNotPooled"


@pytest.mark.parametrize(
    ("step", "name", "rounds", "remedy"),
    [
        (RobustScaler(), "center_", 2, "FrozenEstimator"),
        (SimpleImputer(strategy="median"), "statistics_", 2, "FrozenEstimator"),
        (MaxAbsScaler(), "scale_", 2, "single examples.*FrozenEstimator"),
        (MinMaxScaler(), "scale_", 2, "single examples.*FrozenEstimator"),
    ],
)
def test_what_cannot_be_pooled_is_refused_unless_it_is_private_or_declared(step, name, rounds, remedy):
    model = make_pipeline(step, SGDClassifier(max_iter=2))
    with pytest.raises(Unsupported, match=f"{remedy}.*pool_scalers=False"):
        fedavg(model, WARDS, rounds)
    assert not fedavg(model, WARDS[:1], rounds, private=[f"{first_step_name(model)}.*"]).notices
    arrays, notices = fedavg(model, WARDS, rounds, pool_scalers=False)
    own = [getattr(clone(step).fit(x), name) for x, _ in WARDS]
    assert arrays[f"{first_step_name(model)}.{name}"] == pytest.approx(np.average(own, 0, [len(y) for _, y in WARDS]))
    assert not notices


def test_a_scaler_that_is_fitted_in_one_round_only_ends_with_the_pooled_scale():
    scaler = StandardScaler()

    def train(model, data, ctx):
        x, y = data
        if ctx.round == 1:
            model[0].fit(x)
        model[-1].fit(model[0].transform(x), y)

    model = make_pipeline(scaler, SGDClassifier(max_iter=2))
    arrays, notices = fedavg(model, WARDS, 4, train=train)
    assert arrays[f"{first_step_name(model)}.scale_"] == pytest.approx(clone(scaler).fit(X).scale_, rel=1e-6)
    assert not notices


def test_a_range_of_an_earlier_release_is_kept_and_grows_no_further(tmp_path):
    """After round 1, the silos' mean maximum is 8, and their mean minimum is -2."""
    model = make_pipeline(MinMaxScaler(), SGDClassifier(max_iter=2))
    arrays, _ = fedavg(model, WARDS, 1, pool_scalers=False)
    statistics = arrays["minmaxscaler.pooled_statistics_"] = np.outer([1.0, 0, 0, 1, 1, 8, 2], np.ones(4))
    assert loaded(model, arrays, tmp_path)[0].scale_ == pytest.approx([0.1] * 4)
    ctx = Context(round=2)
    update = federate(model, WARDS[2]).fit(dict(arrays), ctx).parameters
    assert not call_of(ctx).report.remarks
    assert update["minmaxscaler.scale_"] == pytest.approx([0.1] * 4)
    assert update["minmaxscaler.min_"] == pytest.approx([0.2] * 4)
    assert (update["minmaxscaler.pooled_statistics_"] == statistics).all()


CLIENT = """
import numpy as np, pathlib, umbel
from sklearn.linear_model import LogisticRegression
from sklearn.pipeline import make_pipeline, make_union
from sklearn.preprocessing import StandardScaler

def examples(ctx):
    rows = np.load(pathlib.Path(__file__).with_name(f"{ctx.silo}.npy"))
    return ((rows[:, 1:], rows[:, 0].astype(int)),) * 2

app = umbel.sklearn.federate(
    make_pipeline(StandardScaler(), LogisticRegression()), lambda model, data: model.fit(*data),
    lambda model, data: {"loss": 1 - model.score(*data)}, examples, features=4, classes=[0, 1])
"""


def job_file(tmp_path, **settings):
    (tmp_path / "client.py").write_text(CLIENT)
    for name, (x, y) in zip("abc", WARDS, strict=True):
        np.save(tmp_path / name, np.c_[y, x])
    silos = [{"name": name, "dataset": "d"} for name in "abc"]
    spec = {"app": {"client": "client:app"}, "rounds": {"total": 2}, **settings}
    job = {"apiVersion": "umbel.dev/v1alpha1", "kind": "FederatedJob", "metadata": {"name": "j"}}
    (tmp_path / "job.yaml").write_text(yaml.safe_dump(job | {"spec": spec | {"silos": silos}}))
    return tmp_path / "job.yaml"


@pytest.mark.parametrize(
    ("start", "strategy"),
    [
        (umbel.simulate, {"weighting": "Uniform"}),
        (umbel.simulate, {"weights": {"a": 9, "b": 1, "c": 4}}),
        pytest.param(umbel.run, {"weights": {"a": 9, "b": 1, "c": 4}}, marks=pytest.mark.process),
    ],
    ids=["uniform", "own", "processes"],
)
def test_the_scale_is_pooled_by_examples_whatever_the_weights_are(start, strategy, tmp_path):
    run = start(job_file(tmp_path, strategy=strategy), out=tmp_path / "out", quiet=True)
    assert run.model["standardscaler.scale_"] == pytest.approx(StandardScaler().fit(X).scale_, rel=1e-6)


@pytest.mark.parametrize("name", ["Median", "FedAsync"])
def test_a_strategy_without_a_mean_trains_no_round_with_a_scaler(name, tmp_path):
    with pytest.raises(umbel.UmbelError, match=f"pooled data under {name}"):
        umbel.simulate(job_file(tmp_path, strategy={"name": name}), out=tmp_path / "out")


@pytest.mark.parametrize("private", [[], ["*.mean_", "*.scale_"]], ids=["shared", "private"])
def test_a_job_writes_the_pooled_scale_unless_it_is_private(private, tmp_path):
    job = job_file(tmp_path, model={"localParameters": private})
    run = umbel.simulate(job, out=tmp_path / "out", quiet=True, workers=1)
    arrays = load_file(run.path / "model.safetensors")
    if private:
        assert not arrays["standardscaler.pooled_statistics_"].any()
    else:
        assert arrays["standardscaler.scale_"] == pytest.approx(StandardScaler().fit(X).scale_, rel=1e-6)


def labeled(classes, without=()):
    x = DRAW.normal(size=(1500, 4))
    # Draws each label from its softmax probabilities.
    y = (softmax(2 * x[:, :classes], axis=1).cumsum(axis=1) < DRAW.random((1500, 1))).sum(axis=1)
    kept = ~np.isin(y, without)
    return x[kept], np.array(list("abcd"))[y[kept]]


@pytest.mark.parametrize("count", [3, 4])
@pytest.mark.parametrize(
    "model",
    [LogisticRegression, LogisticRegression(fit_intercept=False), SGDClassifier(alpha=0.01, random_state=0)],
    ids=str,
)
def test_a_silo_may_lack_a_class(model, count, tmp_path):
    silos, classes = [labeled(count), labeled(count, [0]), labeled(count, [2])], list("abcd")[:count]
    arrays, notices = fedavg(model, silos, 5, classes=classes)
    found, test = loaded(model, arrays, tmp_path, classes=classes), labeled(count)
    pooled = clone(found).fit(*map(np.concatenate, zip(*silos, strict=True)))
    assert found.score(*test) > pooled.score(*test) - 0.02
    assert not notices


def test_softmax_rows_are_those_of_the_smaller_model_and_the_missing_one_is_kept():
    data, received = labeled(3, [1]), {"coef_": DRAW.normal(size=(3, 4)), "intercept_": DRAW.normal(size=3)}
    app = federate(LogisticRegression(tol=1e-9), data, classes=list("abc"))
    rows = app.fit({name: it.copy() for name, it in received.items()}, Context(round=1)).parameters["coef_"]
    assert (rows[1] == received["coef_"][1]).all()
    assert rows[2] - rows[0] == pytest.approx(LogisticRegression(tol=1e-9).fit(*data).coef_[0], abs=1e-4)
    assert rows.sum(axis=0) == pytest.approx(received["coef_"].sum(axis=0))


def test_a_silo_of_one_class_fails_the_job():
    arrays, (notice,) = fedavg(LogisticRegression(), [labeled(2, [0])], 1, classes=list("ab"))
    assert not arrays["coef_"].any()
    assert notice == "SingleClass"


def test_one_batch_of_a_single_class_does_not_fail_the_job():
    def train(model, data):
        model.fit(*data)
        model.fit(*labeled(2, [0]))

    assert not fedavg(LogisticRegression(), [labeled(2)], 1, classes=list("ab"), train=train).notices


def test_partial_fit_is_only_advised_where_it_exists():
    with pytest.raises(ReturnError, match="call `partial_fit`"):
        fedavg(SGDClassifier(average=True), [labeled(3, [0])], 1, classes=list("abc"))
    with pytest.raises(ReturnError, match="list the labels of all silos"):
        fedavg(LogisticRegression(), [labeled(3)], 1, classes=list("ab"))


@pytest.mark.parametrize(
    ("model", "shape"),
    [
        (make_pipeline(StandardScaler(), MLPClassifier((5, 3), max_iter=5, random_state=0)), {}),
        (make_pipeline(StandardScaler(), SGDClassifier(average=True, random_state=0)), {}),
        (lambda: make_pipeline(StandardScaler(), ElasticNet()), {"classes": None}),
    ],
)
def test_a_loaded_model_predicts_as_the_trained_one(model, shape, tmp_path):
    predicted = []

    def train(model, data):
        model.fit(*data)
        predicted.append(getattr(model, "predict_proba", getattr(model, "decision_function", model.predict))(X))

    arrays, _ = fedavg(model, WARDS[1:2], 2, train=train, **shape)
    saved = pickle.dumps(loaded(model, arrays, tmp_path, **shape))
    assert b"umbel" not in saved
    found = pickle.loads(saved)  # noqa: S301
    outputs = getattr(found, "predict_proba", getattr(found, "decision_function", found.predict))(X)
    np.testing.assert_allclose(outputs, predicted[-1], rtol=1e-6)


def test_a_file_that_does_not_fit_is_refused(tmp_path):
    arrays = {"coef_": np.ones((1, 4)), "intercept_": np.ones(1)}
    for model, stored, shape, message in (
        (SGDClassifier(), arrays, {"features": 5}, r"'coef_' has shape \(1, 4\), but \(1, 5\)"),
        (make_pipeline(StandardScaler(), SGDClassifier()), arrays, {}, "the model lacks"),
        (SGDClassifier(), {"coef_": arrays["coef_"]}, {}, "has no 'intercept_'"),
    ):
        with pytest.raises(UmbelError, match=message):
            loaded(model, stored, tmp_path, **shape)
    with pytest.raises(UmbelError, match="cannot be read"):
        umbel.sklearn.load(SGDClassifier(), tmp_path / "other", features=4, classes=[0, 1])
    with pytest.raises(TypeError, match="needs the context"):
        loaded(lambda ctx: SGDClassifier(), arrays, tmp_path)


@pytest.mark.parametrize("strategy", ["mean", "constant"])
def test_an_imputer_keeps_its_indicator_columns(strategy, tmp_path):
    x, y = np.random.default_rng(1).normal(size=(60, 4)), np.arange(60) % 2
    x[y == 1, 1] = np.nan  # only this tells the label
    model = make_pipeline(SimpleImputer(strategy=strategy, add_indicator=True), LogisticRegression(tol=1e-10))
    result = pickle.loads(pickle.dumps(loaded(model, fedavg(model, [(x, y)] * 2, 2).arrays, tmp_path)))  # noqa: S301
    np.testing.assert_allclose(result.predict_proba(x), clone(model).fit(x, y).predict_proba(x), atol=1e-5)
    complete = np.nan_to_num(x), y  # a silo without missing values has the same columns
    assert loaded(model, fedavg(model, [(x, y), complete], 2).arrays, tmp_path).score(x, y) > 0.9


@pytest.mark.parametrize("classes", [[0, 1], [0, 1, 2]])
@pytest.mark.parametrize("average", [True, 100])
def test_rounds_of_averaged_sgd_equal_its_epochs(classes, average, tmp_path):
    x, y = np.random.default_rng(1).normal(1, size=(60, 4)), np.arange(60) % len(classes)
    model = SGDClassifier("log_loss", shuffle=False, learning_rate="constant", eta0=0.01, average=average)
    plain = clone(model)
    for _ in range(4):
        plain.partial_fit(x, y, classes)
    arrays, _ = fedavg(model, [(x, y)], 4, train=lambda it, data: it.partial_fit(*data, classes), classes=classes)
    result = loaded(model, arrays, tmp_path, classes=classes)
    np.testing.assert_allclose(result.predict_proba(x), plain.predict_proba(x), atol=1e-9)


@pytest.mark.parametrize("nest", [make_pipeline, make_union])
def test_a_scaler_within_a_step_is_refused(nest):
    app = federate(make_pipeline(nest(StandardScaler()), LogisticRegression()), WARDS[0])
    with pytest.raises(umbel.Unsupported, match=r"StandardScaler is within a .* a step of the outer pipeline"):
        app.initial(Context())
