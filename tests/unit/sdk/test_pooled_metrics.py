"""Metrics of the pooled data, against scikit-learn and SciPy on all rows."""

import json
from functools import partial

import numpy as np
import pytest
import yaml
from scipy.special import expit, softmax
from scipy.stats import binomtest
from sklearn import metrics as central

import umbel
from umbel import metrics
from umbel.aggregation.release import Floors, Releaser
from umbel.sdk.metric_kinds.histogram import bins_of
from umbel.sdk.pooled import Pooled
from umbel.sdk.reported_metrics import valid_metrics
from umbel.wire import umbel_pb2 as pb
from umbel.wire.evaluations import metrics_of

ANY = {"m": (-np.inf, np.inf)}
DRAW = np.random.default_rng(0)
LABELS = np.concatenate([np.zeros(200), DRAW.random(300) < 0.1, DRAW.random(400) < 0.8]).astype(int)
SILOS = (slice(200), slice(200, 500), slice(500, 900))  # the first has one class only
LOGITS = DRAW.normal(2 * LABELS - 1, 1.4)
SCORES = 1 / (1 + np.exp(-LOGITS))
MANY = np.sort(DRAW.integers(0, 5, 900))
GUESSES = np.where(DRAW.random(900) < 0.7, MANY, DRAW.integers(0, 6, 900))


def released(measure, labels, outputs, silos=SILOS, least=11):
    releaser = Releaser(ANY, Floors(3, least))
    reducer = releaser.reducer()
    for rows in silos:
        reducer.add(len(labels[rows]), valid_metrics({"m": measure(labels[rows], outputs[rows])}, ANY, "evaluate")[0])
    return releaser.release("evaluate", 1, reducer)


@pytest.mark.parametrize(
    ("name", "theirs"),
    {"precision": "precision", "recall": "recall", "f1": "f1", "dice": "f1", "iou": "jaccard"}.items(),
)
def test_counts_agree_exactly(name, theirs):
    ours, score = getattr(metrics, name), partial(getattr(central, f"{theirs}_score"), zero_division=0)
    assert released(ours, LABELS, LOGITS > 0).values["m"] == score(LABELS, LOGITS > 0)
    assert released(partial(ours, label=3), MANY, GUESSES).values["m"] == score(MANY, GUESSES, average=None)[3]
    assert released(partial(ours, label="macro"), MANY, GUESSES).values["m"] == score(MANY, GUESSES, average="macro")


@pytest.mark.parametrize(
    "scores", [SCORES, LOGITS, SCORES / 1e6, 1 - (1 - SCORES) / 1e6, SCORES.round(1), 1e4 * LOGITS]
)
def test_curves_agree_within_a_thousandth(scores):
    for ours, theirs in (
        (metrics.auc, central.roc_auc_score),
        (metrics.average_precision, central.average_precision_score),
    ):
        assert released(ours, LABELS, scores).values["m"] == pytest.approx(theirs(LABELS, scores), abs=1e-3)


@pytest.mark.parametrize("offset", [0, 1e9])
def test_errors_agree_at_any_offset(offset):
    targets, predictions = MANY + offset, MANY + offset + LOGITS / 3
    for ours, theirs in ((metrics.rmse, central.root_mean_squared_error), (metrics.r2, central.r2_score)):
        assert released(ours, targets, predictions).values["m"] == pytest.approx(theirs(targets, predictions), rel=1e-7)


def test_intervals_agree_with_their_definitions():
    wilson = binomtest(int((LOGITS[LABELS == 1] > 0).sum()), int(LABELS.sum())).proportion_ci(method="wilson")
    assert released(metrics.recall, LABELS, LOGITS > 0).pooled["m"]["interval"] == pytest.approx(wilson, abs=6e-4)
    pairs = LOGITS[LABELS == 1][:, None] > LOGITS[LABELS == 0]
    half = 1.96 * sum(pairs.mean(axis).var(ddof=1) / pairs.shape[1 - axis] for axis in (0, 1)) ** 0.5
    delong = pairs.mean() - half, pairs.mean() + half
    assert released(metrics.auc, LABELS, LOGITS).pooled["m"]["interval"] == pytest.approx(delong, abs=6e-4)


@pytest.mark.parametrize("classes", [2, 3])
@pytest.mark.parametrize(
    ("name", "theirs"),
    {"f1": "f1", "iou": "jaccard", "auc": "roc_auc", "average_precision": "average_precision"}.items(),
)
def test_intervals_cover_the_value_of_the_population(name, theirs, classes):
    random = np.random.default_rng(0)
    labels = random.integers(0, classes, 60_000)
    indicators = np.eye(classes)[labels]
    scores = softmax(random.normal(indicators), axis=1)
    score = getattr(central, f"{theirs}_score")
    if name in ("f1", "iou"):
        outputs = scores.argmax(axis=1)
        truth = score(labels, outputs, average="binary" if classes == 2 else "macro")
    else:
        outputs = scores[:, 1] if classes == 2 else scores
        truth = score(labels if classes == 2 else indicators, outputs)
    measure = getattr(metrics, name) if classes == 2 else partial(getattr(metrics, name), label="macro")
    samples = np.arange(len(labels)).reshape(-1, 3, 50)
    low, high = np.transpose([released(measure, labels, outputs, silos).pooled["m"]["interval"] for silos in samples])
    assert np.mean((low <= truth) & (truth <= high)) >= 0.92  # 95%, less three standard errors of 400 samples
    assert np.mean(high - low) < 0.3


@pytest.mark.parametrize("least", [11, 60, 110])
def test_no_small_group_or_cell_is_released(least):
    groups = np.array(released(metrics.auc, LABELS, SCORES, least=least).pooled["m"]["groups"])
    assert groups[:, :2].sum(axis=0).tolist() == np.bincount(LABELS).tolist()
    assert groups[:, :2].sum(axis=1).min() >= least
    assert np.average(groups[:, 2], weights=groups[:, :2].sum(axis=1)) == pytest.approx(SCORES.mean(), abs=1e-3)
    matrix = np.array(released(metrics.f1, LABELS, LOGITS > 0, least=least).pooled["m"]["matrix"], float)
    shown = ~np.isnan(matrix)
    assert (matrix == central.confusion_matrix(LABELS, LOGITS > 0))[shown].all()
    assert matrix[shown].min() >= least
    assert (~shown).sum() == (2 if least == 110 else 0)


def test_what_cannot_be_released_is_counted():
    def mixed(labels, scores):
        return metrics.auc(labels, scores) if labels.any() else 0.5

    def of_a_few(labels, scores):
        return metrics.rmse(labels[:2], scores[:2])

    for found, reason in (
        (released(metrics.auc, LABELS, SCORES, SILOS[1:]), "below_min_cohort"),
        (released(of_a_few, LABELS, SCORES), "below_min_examples"),
        (released(metrics.auc, 0 * LABELS, SCORES), "not_finite"),
        (released(mixed, LABELS, SCORES), "inconsistent"),
    ):
        assert (found.values, found.pooled, found.withheld) == ({}, {}, {reason: 1})


def test_pixels_give_a_value_but_no_counts():
    masks = np.tile(LABELS[:, None, None], (1, 2, 2))
    found = released(metrics.dice, masks, masks)
    assert (found.values, found.pooled) == ({"m": 1.0}, {"m": {}})


@pytest.mark.parametrize(
    "scores",
    [SCORES, SCORES.round(1), SCORES.round(), 0.5 + LOGITS / 100, 0.6 + LOGITS / 1e4, 0.6 + LOGITS / 1e5],
    ids=["healthy", "a tree's", "classes", "barely trained", "a few bins", "one bin"],
)
def test_only_pooled_scores_whose_bins_change_the_area_get_a_notice(scores):
    pooled = released(metrics.auc, LABELS, scores)
    error = abs(pooled.values["m"] - central.roc_auc_score(LABELS, scores))
    assert ("coarse" in pooled.pooled["m"]) == (error > 0.001)


def test_probabilities_next_to_zero_tie_without_a_notice_and_their_logits_do_not():
    logits = 20 * LOGITS - 20
    scores = expit(logits)
    exact = central.roc_auc_score(LABELS, scores)
    bins = bins_of(scores)
    tied_share = np.mean(bins[LABELS == 1, None] == bins[LABELS == 0])
    pooled = released(metrics.auc, LABELS, scores)
    assert 0.001 < abs(pooled.values["m"] - exact) <= tied_share / 2
    assert "coarse" not in pooled.pooled["m"]
    assert released(metrics.auc, LABELS, logits).values["m"] == pytest.approx(exact, abs=1e-4)


@pytest.mark.parametrize(
    ("measure", "labels", "outputs", "said"),
    [
        (metrics.auc, [0, 1], [[0.5, 0.5], [0.1, 0.9]], r"scores\[:, 1\]"),
        (metrics.auc, [-1, 1], [0.5, 0.5], "labels == CLASS"),
        (partial(metrics.dice, label="macro"), np.ones((1, 3, 2, 2, 2)), np.ones((1, 3, 2, 2, 2)), "have channels"),
        (metrics.recall, [0, 2], [0, 1], 'label="macro"'),
        (metrics.recall, [0, 1], [0.2, 0.9], "convert scores to classes"),
        (metrics.f1, ["ill"], ["well"], "classes as integers"),
        (metrics.rmse, [1], [np.nan], "not finite"),
        (metrics.rmse, np.eye(2), np.eye(2), "several columns"),
        (metrics.dice, np.eye(3)[[[0, 1], [2, 2]]], np.ones((2, 2, 3)), "one-hot"),
        (metrics.auc, np.eye(2), np.eye(2), "several columns"),
        (lambda *both: metrics.f1(*both, label="macro"), np.eye(2), np.eye(2), "several columns"),
    ],
)
def test_wrong_input_is_explained(measure, labels, outputs, said):
    with pytest.raises(ValueError, match=said):
        measure(labels, outputs)


@pytest.mark.parametrize(
    ("kind", "keys", "values"),
    [("auc", [], []), ("auc", [1], [-1]), ("auc", [1, 2], [1]), ("f1:1", [-1], [1]), ("r2", [0], [1]), ("x", [0], [1])],
)
def test_cells_that_no_data_can_give_count_as_not_finite(kind, keys, values):
    found = metrics_of(pb.Evaluation(pooled={"m": pb.Cells(kind=kind, keys=keys, values=values)}), ["m"])["m"]
    assert np.isnan(found)
    assert not isinstance(found, Pooled)


CLIENT = """
import numpy as np, pathlib, umbel

class Scored(umbel.Client):
    def initial(self, ctx):
        return {"w": np.zeros(1)}
    def num_examples(self, ctx):
        return 20
    def fit(self, parameters, ctx):
        return umbel.Update({"w": parameters["w"] + 1})
    def evaluate(self, parameters, ctx):
        labels, scores = np.load(pathlib.Path(__file__).with_name(f"{ctx.silo}.npy"))
        found = {"auc": umbel.metrics.auc(labels, scores)}
        found["recall"] = umbel.metrics.recall(labels, scores > ctx.round / 4)
        return umbel.Evaluation(len(labels), found)

app = Scored()
"""


@pytest.mark.process
def test_real_and_virtual_silos_release_the_pooled_values(tmp_path):
    (tmp_path / "client.py").write_text(CLIENT)
    for name, rows in zip("abc", SILOS, strict=True):
        np.save(tmp_path / name, [LABELS[rows], SCORES[rows]])
    spec = {
        "app": {"client": "client:app"},
        "rounds": {"total": 9, "stopWhen": {"metric": "recall", "atMost": central.recall_score(LABELS, SCORES > 0.5)}},
        "metrics": [{"name": "auc"}, {"name": "recall", "better": "Higher"}],
        "model": {"keep": {"metric": "recall"}},
        "silos": [{"name": name, "dataset": "d"} for name in "abc"],
    }
    job = {"apiVersion": "umbel.dev/v1alpha1", "kind": "FederatedJob", "metadata": {"name": "j"}, "spec": spec}
    (tmp_path / "job.yaml").write_text(yaml.safe_dump(job))
    for name, start in (("real", umbel.run), ("virtual", partial(umbel.simulate, workers=2))):
        run = start(tmp_path / "job.yaml", out=tmp_path / name, quiet=True)
        first, last = map(json.loads, (run.path / "server/state/history.jsonl").read_text().splitlines())
        recall = central.recall_score(LABELS, SCORES > 0.5)
        assert last["evaluate"]["recall"] == (round(recall, 3) if name == "real" else recall)
        assert last["evaluate"]["auc"] == pytest.approx(central.roc_auc_score(LABELS, SCORES), abs=1e-3)
        assert (first["best"], last["best"]) == (True, False)
        page = (run.path / "report.html").read_text("utf-8")
        assert all(title in page for title in ("ROC curve (auc)", "Calibration (auc)", "Confusion matrix (recall)"))
