"""Means with a count of their own, metrics that are fed batch by batch, and curves of several classes.

Each value passes the protocol's message or the encoding of secure aggregation, and is compared with NumPy or
scikit-learn on all rows.
"""

import json
import math
import pickle
import tracemalloc
from functools import partial

import numpy as np
import pytest
import yaml
from scipy.special import softmax
from sklearn import metrics as central

import umbel
from umbel import metrics
from umbel.aggregation.release import Floors, ReleasedMetrics, Releaser
from umbel.client.channel.requests import EvaluationReply
from umbel.sdk.reported_metrics import MOST_CELLS, valid_metrics
from umbel.secure_aggregation.census import describe_metrics, encode_entry
from umbel.secure_aggregation.metric_words import MetricWords
from umbel.wire import frames
from umbel.wire import umbel_pb2 as pb
from umbel.wire.evaluations import metrics_of

ANY = {"m": (-math.inf, math.inf)}
DRAW = np.random.default_rng(0)
LABELS = np.sort(DRAW.choice(4, 600, p=[0.5, 0.3, 0.15, 0.05]))  # so each silo lacks a class
SCORES = softmax(DRAW.normal(size=(600, 4)) + np.eye(4)[LABELS] * [0.5, 1, 2, 3], axis=1)
SILOS = np.split(np.arange(600), [100, 350])


def in_plain(values: list[float], examples: int = 1000) -> ReleasedMetrics:
    releaser = Releaser(ANY, Floors(3, 11))
    reducer = releaser.reducer()
    for value in values:
        sent = EvaluationReply.of(examples, valid_metrics({"m": value}, ANY, "evaluate")[0])
        report = pb.Evaluation(pooled={name: pb.Cells(**cells) for name, cells in sent.pooled.items()})
        reducer.add(examples, metrics_of(report, ANY))
    return releaser.release("evaluate", 1, reducer)


def under_masks(values: list[float], examples: int = 1000) -> ReleasedMetrics:
    releaser = Releaser(ANY, Floors(3, 11))
    own, total = [releaser.reducer() for _ in values], releaser.reducer()
    for reducer, value in zip(own, values, strict=True):
        reducer.add(examples, {"m": value})
    entries = [encode_entry(describe_metrics(it), ["m"]).tobytes() for it in own]
    layout = MetricWords(entries, ["m"], len(own), 3)
    assert layout.decode(sum(layout.encode(it) for it in own), len(own), total)
    return releaser.release("evaluate", 1, total)


either_way = pytest.mark.parametrize("released", [in_plain, under_masks])


def fed(measure, *columns, size=7):
    totals = metrics.Totals()
    for start in range(0, len(columns[0]), size):
        totals.add({"m": measure(*(column[start : start + size] for column in columns))})
    return totals.result()["m"]


@either_way
def test_a_mean_weighs_silos_by_their_values(released):
    silos = [DRAW.normal(-5, 1, 3), np.r_[DRAW.normal(size=40), np.nan], DRAW.normal(1, 1, (2, 5)), [np.nan], []]
    wanted = np.nanmean(np.concatenate([np.ravel(it) for it in silos]))
    assert released([metrics.mean(it) for it in silos]).values["m"] == pytest.approx(wanted, rel=1e-12)


def test_counts_turn_means_of_batches_into_a_mean_by_token():
    batches = [DRAW.random(size) for size in (3, 50, 11)]
    totals = metrics.Totals()
    totals.add({"loss": metrics.mean(np.nan, counts=0)})
    for batch in batches:
        totals.add({"loss": metrics.mean(batch.mean(), counts=len(batch))})
    at_once = metrics.mean([it.mean() for it in batches], [len(it) for it in batches])
    assert [totals.result()["loss"], at_once] == pytest.approx([np.concatenate(batches).mean()] * 2)


@either_way
@pytest.mark.parametrize(
    ("silos", "reason"),
    [
        ([[1.0] * 20, [2.0] * 20, [np.nan] * 20], "below_min_cohort"),
        ([[1.0] * 3, [2.0] * 3, [3.0] + [np.nan] * 20], "below_min_examples"),
        ([[1.0] * 20, [2.0] * 20, [3.0, np.inf]], "not_finite"),
    ],
)
def test_the_thresholds_count_values_and_an_infinite_one_is_not_dropped(released, silos, reason):
    found = released([metrics.mean(it) for it in silos])
    assert not found.values
    assert found.withheld[reason]


def test_many_tokens_of_a_few_examples_stay_below_the_threshold():
    assert in_plain([metrics.mean(np.ones(500))] * 3, examples=2).withheld == {"below_min_examples": 1}


@pytest.mark.parametrize(("values", "said"), [([np.nan], "no values in this silo"), ([1, np.inf], "an infinite value")])
def test_the_silo_learns_why_its_mean_is_not_finite(values, said):
    (remark,) = valid_metrics({"m": metrics.mean(values)}, ANY, "evaluate")[1]
    assert said in remark.text


@either_way
@pytest.mark.parametrize("label", ["macro", "weighted", 2])
def test_curves_of_several_classes_agree_with_scikit_learn(released, label):
    average = None if label == 2 else label
    for ours, theirs in (
        (metrics.auc, central.roc_auc_score(LABELS, SCORES, multi_class="ovr", average=average)),
        (metrics.average_precision, central.average_precision_score(LABELS, SCORES, average=average)),
    ):
        found = released([ours(LABELS[rows], SCORES[rows], label) for rows in SILOS])
        assert found.values["m"] == pytest.approx(theirs if average else theirs[2], abs=2e-4)


@either_way
def test_certain_predictions_fit_and_a_class_that_occurs_nowhere_is_left_out(released):
    scores = np.eye(5)[SCORES.argmax(1)]
    wanted = central.roc_auc_score(LABELS, scores[:, :4], multi_class="ovr")
    found = released([metrics.auc(LABELS[rows], scores[rows], "macro") for rows in SILOS])
    assert found.values["m"] == pytest.approx(wanted)


@pytest.mark.parametrize("size", [1, 7])
def test_batch_by_batch_gives_the_value_of_all_rows(size):
    guesses, targets = SCORES.argmax(1), 1e6 + SCORES[:, 0] + LABELS
    for measure, labels, outputs, wanted in (
        (partial(metrics.f1, label="macro"), LABELS, guesses, central.f1_score(LABELS, guesses, average="macro")),
        (
            partial(metrics.iou, label="foreground"),
            LABELS,
            guesses,
            central.jaccard_score(LABELS, guesses, labels=[1, 2, 3], average="macro"),
        ),
        (metrics.r2, targets, 1e6 + LABELS, central.r2_score(targets, 1e6 + LABELS)),
        (metrics.auc, LABELS == 1, SCORES[:, 1], metrics.auc(LABELS == 1, SCORES[:, 1])),
        (partial(metrics.auc, label="macro"), LABELS, SCORES, metrics.auc(LABELS, SCORES, "macro")),
    ):
        values = [fed(measure, labels[rows], outputs[rows], size=size) for rows in SILOS]
        assert in_plain(values).values["m"] == pytest.approx(wanted, rel=1e-8)


def test_totals_tell_of_scores_that_are_too_close():
    for scores, is_coarse in ((SCORES[:, 1], False), (0.6 + SCORES[:, 1] / 1e5, True)):
        values = [fed(metrics.auc, LABELS[rows] == 1, scores[rows], size=100) for rows in SILOS]
        assert ("coarse" in in_plain(values).pooled["m"]) == is_coarse


@pytest.mark.parametrize("dtype", [np.uint8, np.float32, bool])
@pytest.mark.parametrize("order", ["C", "F"])
def test_a_scan_is_measured_without_a_copy(dtype, order):
    mask, found = np.zeros((200, 200, 150), dtype, order), np.zeros((200, 200, 150), np.uint8)
    mask[:30, :20, :10], found[10:50, :20, :10] = 1, 1
    tracemalloc.start()
    try:
        values = metrics.dice(mask, found), metrics.dice_by_case(mask[None, None], found[None, None], num_classes=1)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert values == pytest.approx((2 * 20 / (30 + 40),) * 2)
    assert peak < mask.size * 2 / 3


def test_totals_do_not_grow_and_take_any_shapes():
    totals, sizes = metrics.Totals(), []
    for side in range(30, 70):
        mask = DRAW.integers(0, 2, (1, side, side + 3))
        totals.add({"dice": metrics.dice(mask, mask, "macro")})
        sizes.append(len(pickle.dumps(totals)))
    assert len(set(sizes)) == 1
    assert totals.result() == {"dice": 1.0}


def test_a_refused_batch_adds_nothing():
    totals = metrics.Totals()
    totals.add({"a": metrics.mean([1]), "b": metrics.mean([1])})
    for wrong, said in ((0.5, "b is a plain float"), (metrics.rmse([1], [2]), "b was mean and is now rmse")):
        with pytest.raises(ValueError, match=said):
            totals.add({"a": metrics.mean([3]), "b": wrong})
    assert totals.result() == {"a": 1, "b": 1}


def test_counts_that_would_not_fit_into_the_request_stay_in_the_silo():
    scores = softmax(DRAW.normal(0, 3, (4500, 100)), axis=1)
    large = metrics.auc(np.arange(4500) % 100, scores, "macro")
    sent, remarks = valid_metrics({"m": large, "n": metrics.mean([1])}, {"m": (0, 1), "n": (0, 1)}, "evaluate")
    assert (sent["m"].kind, sent["m"].cells, sent["n"]) == ("too_large", {}, 1)
    assert "more than 300,000 counts" in remarks[0].text
    largest = pb.Cells(kind=large.kind, keys=[-100 * 2**15] * MOST_CELLS, values=[1] * MOST_CELLS)
    assert largest.ByteSize() < frames.MAX_FRAME_BYTES - frames.MAX_CONTROL_BYTES


MASK = np.ones((1, 1, 4, 4))


@pytest.mark.parametrize(
    ("call", "said"),
    [
        (lambda: metrics.mean(["high"]), "pass numbers"),
        (lambda: metrics.mean([1, 2], [1, 2, 3]), "one such integer per value"),
        (lambda: metrics.mean([1], 0.5), "must be a non-negative integer"),
        (lambda: metrics.mean([1e308, 1e308]), "too large"),
        (lambda: metrics.auc(LABELS, SCORES), 'label="macro"'),
        (lambda: metrics.auc(LABELS, np.log(SCORES), "macro"), "apply softmax"),
        (lambda: metrics.auc(np.eye(4)[LABELS], SCORES, "macro"), "one class and one row"),
        (lambda: metrics.auc(LABELS + 1, SCORES, "macro"), "from 0 to 3"),
        (lambda: metrics.auc(LABELS, SCORES, "micro"), "label is 'micro'"),
        (lambda: metrics.auc([0], np.eye(101)[:1], "macro"), "100 is the limit"),
        (lambda: metrics.dice([0, 1], [0, np.nan]), "not finite"),
        (lambda: metrics.dice_by_case(np.ones((4, 4, 4)), np.ones((4, 4, 4)), num_classes=2), r"mask\[None, None\]"),
        (lambda: metrics.dice_by_case(MASK, MASK[..., :3], num_classes=2), "the shapes are"),
        (lambda: metrics.dice_by_case(MASK, MASK / 2, num_classes=2), "convert scores to classes"),
        (lambda: metrics.iou_by_case(255 * MASK, MASK.repeat(2, 1), num_classes=2), "classes from 0 to 1"),
        (lambda: metrics.iou_by_case(MASK, MASK, num_classes=2, label=2), "label is 2; pass a class from 0 to 1,"),
        (lambda: metrics.iou_by_case(MASK, MASK, num_classes=0), "num_classes is 0"),
    ],
)
def test_wrong_input_is_explained(call, said):
    with pytest.raises(ValueError, match=said):
        call()


@pytest.mark.parametrize(
    ("kind", "keys", "values"),
    [
        ("mean", [0, 1], [1, 1]),
        ("mean", [0, 1, 2, 3], [0, 0, 0, 0]),
        ("mean", [0, 1, 2, 3], [1, math.inf, 0, 0]),
        ("mean", [0, 1, 2, 3], [1, 0, -1, 0]),
        ("auc:macro:3", [0, 1], [1, 1]),
        ("auc:macro:2", [2**16, 1], [1, 1]),
        ("auc:macro:1", [0], [1]),
    ],
)
def test_cells_that_no_data_can_give_count_as_a_plain_nan(kind, keys, values):
    found = metrics_of(pb.Evaluation(pooled={"m": pb.Cells(kind=kind, keys=keys, values=values)}), ["m"])["m"]
    assert type(found) is float
    assert math.isnan(found)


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
        rows, totals = np.load(pathlib.Path(__file__).with_name(f"{ctx.silo}.npy")), umbel.metrics.Totals()
        for batch in np.array_split(rows, 5):
            labels, scores = batch[:, 0], batch[:, 1:]
            totals.add({"auc": umbel.metrics.auc(labels, scores, "macro")})
            totals.add({"score": umbel.metrics.mean(scores[labels > 0, 0])})
        return umbel.Evaluation(len(rows), totals.result())

app = Scored()
"""


@pytest.mark.parametrize(
    ("start", "privacy"),
    [
        (partial(umbel.simulate, workers=1), {}),
        pytest.param(umbel.run, {}, marks=pytest.mark.process),
        pytest.param(umbel.run, {"secureAggregation": "Everyone"}, marks=pytest.mark.process),
    ],
    ids=["simulated", "real", "secure"],
)
def test_a_job_releases_the_pooled_values(tmp_path, start, privacy):
    (tmp_path / "client.py").write_text(CLIENT)
    for name, rows in zip("abcd", np.split(np.arange(600), [100, 350, 420]), strict=True):  # a has no score to average
        np.save(tmp_path / name, np.c_[LABELS, SCORES][rows])
    spec = {
        "app": {"client": "client:app"},
        "rounds": {"total": 1},
        # With these, a real job too publishes all digits, and a metric that lacks a silo.
        "privacy": {"minExamples": 1, "minCohort": 1, "allowSmallCohort": True, **privacy},
        "metrics": [{"name": "auc"}, {"name": "score"}],
        "silos": [{"name": name, "dataset": "d"} for name in "abcd"],
    }
    job = {"apiVersion": "umbel.dev/v1alpha1", "kind": "FederatedJob", "metadata": {"name": "j"}, "spec": spec}
    (tmp_path / "job.yaml").write_text(yaml.safe_dump(job))
    run = start(tmp_path / "job.yaml", out=tmp_path / "out", quiet=True)
    assert json.loads((run.path / "server/state/history.jsonl").read_text())["evaluate"] == {
        "auc": pytest.approx(central.roc_auc_score(LABELS, SCORES, multi_class="ovr"), abs=2e-4),
        "score": pytest.approx(SCORES[LABELS > 0, 0].mean()),
    }
