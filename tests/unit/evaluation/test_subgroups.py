"""Results by subgroup: their values, how small levels are merged, and what is rejected."""

from itertools import combinations

import numpy as np
import pandas as pd
import pytest
from scipy import stats
from sklearn.metrics import recall_score, roc_auc_score

from umbel import metrics
from umbel.common.contracts.failure_report import Failure
from umbel.job import JobError
from umbel.sdk.api import Unsuitable
from umbel.sdk.metric_rules import MetricRules

from .releasing import make_job, release

LEVELS = ["w", "x", "y", "z"]
RESULTS = {"subgroups": {"g": LEVELS}}


def silo(**sizes: int) -> tuple[int, dict[str, float]]:
    levels = np.repeat(list(sizes), list(sizes.values()))
    return len(levels), {"m": metrics.by_subgroup(metrics.mean, np.arange(len(levels)), groups={"g": levels})}


def draw_silo(random: np.random.Generator, shares: np.ndarray) -> pd.DataFrame:
    size = random.integers(11, 150)
    shares = shares * (random.random(5) < 0.8) + 1e-9
    levels = random.choice([*LEVELS, "missing"], size, p=shares / shares.sum())
    errors = np.where(random.random(size) < 0.6, np.nan, random.random(size))
    scores = random.integers(1, 100, size) / 100
    return pd.DataFrame({"g": levels, "ill": random.random(size) < scores, "score": scores, "error": errors})


def measure(rows: pd.DataFrame) -> tuple[int, dict[str, float]]:
    auc = metrics.by_subgroup(metrics.auc, rows.ill, rows.score, groups=rows[["g"]])
    return len(rows), {"auc": auc, "error": metrics.by_subgroup(metrics.mean, rows.error, groups=rows[["g"]])}


def test_no_row_and_no_difference_describes_few_examples():
    row_counts = set()
    for seed in range(25):
        random = np.random.default_rng(seed)
        shares = random.dirichlet(np.ones(5))
        tables = [draw_silo(random, shares).assign(silo=number) for number in range(random.integers(3, 7))]
        found = release([measure(table) for table in tables], results=RESULTS)
        masked = release([measure(table) for table in tables], results=RESULTS, masks="Everyone")
        assert masked.record.subgroups == found.record.subgroups
        pooled = pd.concat(tables)
        rows = found.rows()
        row_counts.add(len(rows))
        assert not rows or sorted(level for row in rows for level in row) == sorted(set(pooled.g))
        for subtracted in (chosen for count in range(len(rows)) for chosen in combinations(rows, count)):
            rest = pooled[~pooled.g.isin([level for row in subtracted for level in row])]
            assert min(rest.ill.sum(), (~rest.ill).sum(), rest.error.count()) >= 11
            assert rest.dropna().silo.nunique() >= 3
        for levels in rows:
            row = pooled[pooled.g.isin(levels)]
            label = f"g={'+'.join(levels)}"
            assert found.estimate("auc", subgroup=label)[0] == pytest.approx(
                roc_auc_score(row.ill, row.score), abs=0.00051
            )
            error, _, high = found.estimate("error", subgroup=label)  # rounded, since it has missing values
            assert error == pytest.approx(row.error.mean(), abs=(high - error) / 2)
        assert "groups" not in str(found.record.subgroups)
    assert {0, 2, 3} <= row_counts


@pytest.mark.parametrize("masks", ["", "Everyone"])
@pytest.mark.parametrize(
    ("third", "expected"),
    [
        ({"w": 9, "x": 9, "z": 9}, [["w"], ["x"], ["z"]]),
        ({"w": 8, "x": 9, "z": 9}, [["w", "x"], ["z"]]),
        ({"w": 9, "x": 9, "z": 8}, [["w"], ["x", "z"]]),
        ({"w": 9, "x": 9, "y": 99, "z": 9, "missing": 99}, [["w"], ["x"], ["y", "z", "missing"]]),
        ({"w": 99}, []),
        ({"w": 99, "x": 1, "z": 1}, []),
    ],
)
def test_levels_are_merged_in_their_order(masks, third, expected):
    found = release([silo(w=1, x=1, z=1), silo(w=1, x=1, z=1), silo(**third)], results=RESULTS, masks=masks)
    assert found.rows() == expected
    assert ("withheld" in found.record.subgroups["g"]) == (not expected)


def test_the_server_gets_no_sum_of_a_level_that_a_dropout_could_expose():
    silos = [*[silo(w=20, x=20, y=20)] * 3, silo(w=20, y=20)]
    found = release(silos, results=RESULTS, masks="Quorum", rounds={"total": 0, "quorum": 3})
    assert found.rows() == [["w"], ["x", "y"]]
    assert [row.examples for row in found.unmasked.sums["m"].levels.values()] == [80, 140]


@pytest.mark.parametrize("masks", ["", "Everyone"])
def test_rows_that_lack_a_silo_are_withheld(masks):
    count, split = silo(w=20, x=20)
    silos = [*[(count, split | {"n": split["m"]})] * 3, (count, split | {"n": metrics.mean(np.ones(count))})]
    found = release(silos, results=RESULTS, masks=masks)
    assert "only some silos" in found.record.subgroups["g"]["withheld"]
    assert not masks or not found.unmasked.sums["n"].levels


@pytest.mark.parametrize(("silos", "expected"), [(1, [["w"], ["x"]]), (2, []), (3, [["w"], ["x"]])])
def test_rows_need_the_overall_value(silos, expected):
    without_value = [silo(w=5)] * (silos == 2)  # two silos alone are rejected
    assert release([silo(w=20, x=20)] * silos + without_value, results=RESULTS | {"bySilo": True}).rows() == expected


def test_the_threshold_counts_patients_and_not_their_pixels():
    values = np.ones((20, 50))
    values[13:] = np.nan
    value = metrics.by_subgroup(metrics.mean, values, groups={"g": ["w"] * 10 + ["x"] * 10})
    assert release([(20, {"m": value})] * 3, results=RESULTS).rows() == []
    assert release([(20, {"m": value})] * 4, results=RESULTS).rows() == [["w"], ["x"]]


def test_totals_give_the_same_rows():
    rows = draw_silo(np.random.default_rng(0), np.ones(5))
    totals = metrics.Totals()
    for start in range(0, len(rows) + 9, 9):  # the last batch is empty
        totals.add(measure(rows[start : start + 9])[1])
    whole, batched = (release([one] * 3, results=RESULTS) for one in (measure(rows), (len(rows), totals.result())))
    assert len(whole.rows()) > 1
    for name in ("auc", "error"):
        for label in (f"g={'+'.join(row)}" for row in whole.rows()):
            assert batched.estimate(name, subgroup=label) == pytest.approx(whole.estimate(name, subgroup=label))


@pytest.mark.parametrize(
    "levels",
    [
        ["1", "1", None, float("nan")],
        [1, 1.0, "", pd.NA],
        np.array(["1", "1", "", ""]),
        np.array([[1], [1], [np.nan], [np.nan]], np.float32),
        pd.Series([1, 1, None, None], dtype="Int64", index=[9, 3, 0, 1]),
        pd.Series(["1", "1", None, ""], dtype="category"),
        pd.Categorical([1, 1, None, None]),
    ],
)
def test_ordinary_columns_are_read(levels):
    value = metrics.by_subgroup(metrics.mean, [1, 5, 7, 9], groups={"g": levels}, counts=[3, 1, 1, 1])
    assert (value, value.subgroups) == (4, {"g": {"1": 2, "missing": 8}})


@pytest.mark.parametrize(
    ("arguments", "groups", "message"),
    [
        ((metrics.mean, [1, 2]), {"g": ["w"]}, r"array 1 has 2, groups\['g'\] has 1"),
        ((metrics.mean, [1, 2]), ["w", "x"], "groups must map"),
        ((metrics.mean, [1, 2]), {"g": "wx"}, "single value"),
        ((metrics.mean, range(26)), {"g": range(26)}, "more than 24 levels"),
        ((np.mean, [1]), {"g": ["w"]}, "plain number"),
        ((metrics.stratified_auc, [1], [1]), {"g": ["w"]}, "stratified_auc counts pairs"),
        ((metrics.concordance, [1], [1], [1]), {"g": ["w"]}, "concordance counts pairs"),
    ],
)
def test_bad_arguments(arguments, groups, message):
    with pytest.raises(ValueError, match=message):
        metrics.by_subgroup(*arguments, groups=groups)


@pytest.mark.parametrize(
    ("rules", "examples", "message"),
    [
        (MetricRules(is_evaluation_job=True, subgroups={"g": ["w"]}), 2, "the level 'Smith' of g"),
        (MetricRules(is_evaluation_job=True), 2, "the variable 'g'; declare it"),
        (MetricRules(is_evaluation_job=True, subgroups={"g": ["Smith"], "h": ["w"]}), 2, "declares h, but no"),
        (MetricRules(is_evaluation_job=True, subgroups={"g": ["Smith"]}), 1, "one row per example"),
        (MetricRules(), 2, "only for jobs in which every silo has role: Evaluate"),
        (MetricRules(has_noise=True), 2, "differentialPrivacy"),
    ],
)
def test_a_metric_that_does_not_fit_the_job(rules, examples, message):
    with pytest.raises(Unsuitable, match=message) as error:
        rules.apply(examples, silo(Smith=2)[1])
    assert "Smith" not in str(Failure.of(error.value).as_json()), "this is all that the hub gets"


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"role": "Train", "results": RESULTS}, "only for an evaluation job"),
        ({"results": {"subgroups": {"g": ["w", "missing"]}}}, "lists the level missing"),
        ({"results": {"subgroups": {"g": ["w", "two\nlines"]}}}, "has a line break or another control character"),
        ({"results": {"subgroups": {"\x1b[2Jg": ["w"]}}}, "has a line break or another control character"),
        ({"results": {"subgroups": {"g": ["w", "w"]}}}, "twice"),
        ({"results": {"subgroups": {"g": [*map(str, range(24))], "h": ["w"]}}}, "more than 24 levels"),
        ({"results": {"bySilo": True}, "masks": "Everyone"}, "nothing would be masked"),
    ],
)
def test_bad_manifests(settings, message):
    with pytest.raises(JobError, match=message):
        make_job(3, **settings)


@pytest.mark.parametrize(
    ("function", "labels", "options", "expected"),
    [
        (metrics.rmse, np.arange(48).reshape(3, 4, 4), {}, 0),
        (metrics.auc, np.arange(48).reshape(3, 4, 4) % 2, {}, 1),
        (metrics.f1, np.array([[0, 1, 2], [2, 1, 0], [1, 1, 0], [0, 1, 1]]), {"label": "macro"}, 1),
        (metrics.f1, np.array([[1, 1, 0], [1, 1, 1], [0, 1, 0]]), {}, 1),
        (metrics.f1, np.r_[[2] * 32, [0, 1] * 8].reshape(3, 2, 2, 2, 2), {"label": "macro"}, 1),
    ],
)
def test_a_small_level_is_not_mistaken_for_columns_or_one_hot_labels(function, labels, options, expected):
    levels = ["w", "w", *[None] * (len(labels) - 2)]
    split = metrics.by_subgroup(function, labels, labels, groups={"g": levels}, **options)
    assert split.subgroups["g"]["missing"] == expected
    with pytest.raises(ValueError, match="several columns"):
        metrics.by_subgroup(metrics.rmse, np.eye(2), np.eye(2), groups={"g": ["w", "x"]})


def test_negative_zero_is_the_level_zero():
    split = metrics.by_subgroup(metrics.mean, [1, 3], groups={"g": np.round([-0.2, 0.1])})
    assert split.subgroups == {"g": {"0": 2}}


def test_subgroups_of_fewer_silos_than_min_cohort_are_rejected():
    with pytest.raises(JobError, match="has 2 silos, fewer than"):
        make_job(2, results={"bySilo": True, **RESULTS})


def test_a_withheld_variable_is_a_warning():
    assert release([silo(w=20)] * 3, results=RESULTS).warnings.keys() == {"the subgroups of g"}
    assert release([silo(w=20, x=20)] * 3, results=RESULTS).warnings == {}


@pytest.mark.parametrize("masks", ["", "Everyone"])
@pytest.mark.parametrize(
    ("negatives", "expected"), [(0, [["w", "x"], ["y"]]), (3, [["w", "x"], ["y"]]), (4, [["w"], ["x"], ["y"]])]
)
def test_a_row_of_recall_needs_enough_examples_of_both_classes(masks, negatives, expected):
    """Three silos with four negatives each reach the threshold of 11."""
    ill = np.r_[np.arange(20) >= negatives, np.arange(40) % 2]
    predicted = np.arange(60) % 3 > 0
    levels = np.repeat(["w", "x", "y"], 20)
    recall = metrics.by_subgroup(metrics.recall, ill, predicted, groups={"g": levels})
    found = release([(60, {"m": recall})] * 3, results=RESULTS, masks=masks)
    assert found.rows() == expected
    for row in expected:
        chosen = np.isin(levels, row)
        value, _, _ = found.estimate(subgroup=f"g={'+'.join(row)}")
        assert value == round(recall_score(ill[chosen], predicted[chosen]), 3)


@pytest.mark.parametrize("masks", ["", "Everyone"])
def test_each_row_of_a_mean_has_the_t_interval_of_its_own_examples(masks):
    found = release([silo(w=2, x=8, y=30)] * 3, results=RESULTS, masks=masks)
    for label, values in {"g=w+x": [*range(10)] * 3, "g=y": [*range(10, 40)] * 3}.items():
        expected = stats.ttest_1samp(values, 0).confidence_interval()
        assert found.estimate(subgroup=label)[1:] == pytest.approx(expected, abs=0.05)
