"""Metrics that cover different patients: what they publish, and what a reader can get by subtracting them."""

import math
from collections import defaultdict
from decimal import Decimal
from itertools import combinations, product
from typing import NamedTuple

import numpy as np
import pandas as pd
import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st
from scipy import stats
from scipy.special import expit
from sklearn.metrics import roc_auc_score
from statsmodels.stats.proportion import proportion_confint

from umbel import metrics
from umbel.core.recorder import Recorder
from umbel.report import records
from umbel.report.by_silo import by_silo_lines
from umbel.report.metric_notes import list_caveats
from umbel.report.validation.estimates import list_estimates, list_silo_estimates
from umbel.rounds import actions as do
from umbel.rounds import events as ev

from .releasing import make_job, release, split

MIN_EXAMPLES = 11  # the default
SUBGROUPS = {"subgroups": {"sex": ["f", "m"]}}
RANDOM = np.random.default_rng(0)
RISK = expit(RANDOM.normal(-1, 1.3, 900))
ILL = RANDOM.random(900) < RISK
SEX = RANDOM.choice(["f", "m"], 900)
MEASURES = {
    "auc": lambda rows: (metrics.auc, rows.ill, rows.risk),
    "precision_area": lambda rows: (metrics.average_precision, rows.ill, rows.risk),
    "recall": lambda rows: (metrics.recall, rows.ill, rows.risk > 0.35),
    "error": lambda rows: (metrics.mean, (rows.ill - rows.risk).abs()),
}


def count_decimals(*numbers: float) -> int:
    return max(-Decimal(repr(number)).normalize().as_tuple().exponent for number in numbers)


def solve_recall(value: float, low: float, high: float, examples: int) -> set[int]:
    """Returns each number of events that fits a recall and its Wilson interval, to their published digits."""
    decimals = count_decimals(value, low, high)
    events, found = np.tril_indices(min(examples, 800) + 1)
    close = (events > 0) & (abs(found / np.maximum(events, 1) - value) <= 0.5001 * 10.0 ** -min(decimals, 9))
    events, found = events[close], found[close]
    limits = np.column_stack(proportion_confint(found, events, method="wilson"))
    return set(events[(abs(limits - [low, high]) <= 0.0005 + 0.5 * 10.0 ** -min(decimals, 3)).all(axis=1)].tolist())


def solve_observed_expected(value: float, low: float, high: float, examples: int) -> set[int]:
    """Returns each number of events that fits the width of the ratio's interval, to its published digits."""
    events = np.arange(1, examples)
    width = 2 * stats.norm.ppf(0.975) * np.sqrt(1 / events - 1 / examples)
    below, above = (0.0055 if end >= 1 and round(end, 2) == end else 0.0005 for end in (low, high))
    fits = (math.log((high - above) / (low + below)) <= width) & (width <= math.log((high + above) / (low - below)))
    return set(events[fits].tolist())


def collect_counts(record: records.Record) -> dict[tuple[str, str], set[int]]:
    """Returns every count that the record states or determines, by the patients' group and by what is counted."""
    counts = defaultdict(set)
    for place, results in {"": record.external, **record.by_silo}.items():
        counts[place, "examples"].add(results.examples)
        for details in results.pooled.values():
            counts[place, "examples"] |= {details[key] for key in ("examplesWithValue", "total") if key in details}
            if "groups" in details:
                others, events, _ = np.sum(details["groups"], axis=0)
                counts[place, "events"].add(int(events))
                counts[place, "examples"].add(int(events + others))
            if "matrix" in details and None not in details["matrix"][1]:
                counts[place, "events"].add(sum(details["matrix"][1]))
    for row in (*list_estimates(record), *list_silo_estimates(record)):
        counts[row.subgroup, "examples"] |= {row.examples} - {None}
        solve = solve_recall if row.metric.startswith("recall") else None
        solve = solve_observed_expected if row.statistic == "observed_expected" else solve
        if solve and row.low is not None:
            candidates = solve(row.value, row.low, row.high, row.examples or record.external.examples)
            assert candidates, "the solver has to find at least the truth"
            counts[row.subgroup, "events"] |= candidates if len(candidates) == 1 else set()
    return counts


def test_the_solvers_find_the_count_behind_exact_digits():
    assert solve_recall(41 / 67, *np.round(proportion_confint(41, 67, method="wilson"), 3).tolist(), 300) == {67}
    ratio = release(split(metrics.auc, ILL[:90], RISK[:90]), simulated=True).estimate(statistic="observed_expected")
    assert solve_observed_expected(*ratio, 90) == {ILL[:90].sum()}


class Gap(NamedTuple):
    """Which patients lack a value for a second version of a metric."""

    metric: str
    size: str
    is_in_one_silo: bool
    extends_previous: bool


def draw_study(seed: int, gaps: list[Gap]) -> tuple[pd.DataFrame, dict[str, np.ndarray]]:
    """Returns the patients of four or five silos, and for each metric which of them have a value."""
    random = np.random.default_rng(seed)
    sizes = random.integers(150, 300, random.integers(4, 6))
    silo = np.repeat(np.arange(len(sizes)), sizes)
    risk = expit(random.normal(-0.7, 1.2, len(silo)))
    patients = pd.DataFrame({"silo": silo, "risk": risk, "ill": random.random(len(silo)) < risk})
    patients["sex"] = random.choice(["f", "m"], len(silo))
    has_value = {name: np.ones(len(silo), bool) for name in MEASURES}
    previous = np.ones(len(silo), bool)
    for gap in gaps:
        present = previous.copy() if gap.extends_previous else np.ones(len(silo), bool)
        if gap.size == "silo":
            present &= silo != 0
        else:
            events, others = {"one": (1, 0), "few": random.integers(1, 5, 2), "thirty": (1, 29)}[gap.size]
            reach = present & (silo == 1) if gap.is_in_one_silo else present.copy()
            for ill, size in ((True, events), (False, others)):
                candidates = np.flatnonzero(reach & (patients.ill == ill))
                present[random.permutation(candidates)[:size]] = False
        has_value[f"{gap.metric}_partial"] = previous = present
    return patients, has_value


GAPS = st.builds(
    Gap,
    st.sampled_from(sorted(MEASURES)),
    st.sampled_from(["one", "few", "thirty", "silo"]),
    st.booleans(),
    st.booleans(),
)


# The studies are fixed: in a few of all studies, a rounded recall fits only one count by chance, as the manual says.
@settings(max_examples=16, derandomize=True, phases=[Phase.generate])
@given(st.integers(0, 2**32), st.lists(GAPS, min_size=1, max_size=4, unique_by=lambda gap: gap.metric), st.booleans())
def test_no_published_or_solved_counts_have_a_small_difference(seed, gaps, by_silo):
    patients, has_value = draw_study(seed, gaps)

    def measure(rows: pd.DataFrame, name: str) -> float:
        rows = rows[has_value[name][rows.index]]
        return metrics.by_subgroup(*MEASURES[name.removesuffix("_partial")](rows), groups=rows[["sex"]])

    silos = [(len(rows), {name: measure(rows, name) for name in has_value}) for _, rows in patients.groupby("silo")]
    found = release(silos, results=SUBGROUPS | {"bySilo": by_silo}, masks="" if by_silo else "Everyone")
    withheld = {name for name, present in has_value.items() if not present.all()}
    if "error_partial" in has_value and has_value["error_partial"][patients.silo == 0].any():
        withheld.discard("error_partial")
    assert found.record.external.metrics.keys() == has_value.keys() - withheld
    assert found.warnings.keys() == withheld
    counts = collect_counts(found.record)
    assert counts["", "events"] == {patients.ill.sum()}
    groups = {"": patients, "sex=f": patients[patients.sex == "f"], "sex=m": patients[patients.sex == "m"]}
    groups |= {name: patients[patients.silo == number] for number, name in enumerate(found.record.by_silo)}
    for place, rows in groups.items():
        # The complete metrics may give the true count, but nothing gives a second one to subtract from it.
        assert counts[place, "events"] <= {rows.ill.sum()}, place
        for larger, smaller in combinations(sorted(counts[place, "examples"], reverse=True), 2):
            assert larger - smaller >= MIN_EXAMPLES, place
            assert (place, smaller) != ("", (patients.silo != 0).sum()), "the size of the omitted silo"
    for row in (*list_estimates(found.record), *list_silo_estimates(found.record)):
        rows = groups[row.subgroup]
        if row.metric == "error_partial" and not has_value[row.metric][rows.index].all():
            # Two means give the missing errors' sum only to within this, and each error lies between 0 and 1.
            assert len(rows) * 10.0 ** -count_decimals(row.value, row.low, row.high) > 0.5


@pytest.mark.parametrize("masks", ["", "Everyone"])
def test_a_simulated_partial_metric_has_only_a_rounded_value_and_interval(masks):
    def measure(ill, risk, sex):
        return metrics.by_subgroup(metrics.auc, ill[1:], risk[1:], groups={"sex": sex[1:]})

    found = release(split(measure, ILL, RISK, SEX), results=SUBGROUPS, masks=masks, simulated=True)
    present = np.arange(900) % 300 > 0
    for label, rows in {"": present, "sex=f": present & (SEX == "f")}.items():
        numbers = found.estimate(subgroup=label)
        assert numbers[0] == round(roc_auc_score(ILL[rows], RISK[rows]), 2)
        assert count_decimals(*numbers) == 2
    assert found.stored["external"]["pooled"]["m"].keys() == {"interval", "fewerExamples"}
    assert found.stored["external"]["pooled"]["m"]["interval"] == list(found.estimate()[1:])
    assert [(row.statistic, row.examples) for row in list_estimates(found.record)] == [
        ("value", 900),
        ("value", None),
        ("value", None),
    ]
    assert "same patients, and use by_subgroup" in list_caveats(found.record)[-1]
    assert "{:.2f} ({:.2f} to {:.2f})".format(*found.estimate()) in "".join(by_silo_lines([found.record]))
    assert found.warnings == {}


@pytest.mark.parametrize(
    ("scale", "expected"), [(1, (0.32, 0.31, 0.33)), (1000, (320, 310, 330)), (-1e-4, (-3.2e-5, -3.3e-5, -3.1e-5))]
)
def test_the_interval_of_a_partial_mean_is_centered_on_the_rounded_value(scale, expected):
    values = np.r_[np.nan, np.tile([0.1043, 0.5443], 450)]
    assert stats.ttest_1samp(values[1:], 0).confidence_interval() == pytest.approx((0.3099, 0.3387), abs=1e-4)
    assert release(split(metrics.mean, scale * values)).estimate() == expected


def test_a_partial_accuracy_keeps_wilsons_asymmetric_interval():
    right = np.r_[np.nan, np.ones(19)]
    found = release([(20, {"accuracy": metrics.mean(right)})] * 3)
    assert proportion_confint(57, 57, method="wilson") == pytest.approx((0.937, 1), abs=0.001)
    assert found.estimate("accuracy") == (1, 0.94, 1)


@pytest.mark.parametrize("value", [123.456, metrics.rmse(np.zeros(300), np.full(300, 123.456))])
def test_a_value_that_omits_a_silo_is_withheld_or_has_two_digits_in_a_simulation(value):
    silos = [(300, {"m": value, "all": value})] * 3 + [(300, {"all": value})]
    assert release(silos).record.external.metrics == {"all": 123}
    assert release(silos, simulated=True).record.external.metrics == {"m": 120, "all": pytest.approx(123.456)}


@pytest.mark.parametrize(
    ("missing", "shown"), [((30, 30), [870, 870]), ((30, 41), [870, 859]), ((30, 40), []), ((10, 20), [])]
)
def test_an_own_count_is_hidden_if_it_is_close_to_another(missing, shown):
    def measure(gaps):
        return 300, {name: metrics.mean(RISK[gap:300]) for name, gap in zip("mn", gaps, strict=True)}

    pooled = release([measure(missing), measure((0, 0)), measure((0, 0))]).record.external.pooled
    assert [details["examplesWithValue"] for details in pooled.values() if "examplesWithValue" in details] == shown


def test_the_counts_of_silos_do_not_reveal_a_hidden_one():
    silos = [(300, {"m": metrics.mean(RISK[gap:300])}) for gap in (1, 30, 0)]
    stored = release(silos, results={"bySilo": True}).stored
    assert stored["external"]["pooled"]["m"]["examplesWithValue"] == 869
    assert "examplesWithValue" not in str(stored["bySilo"])
    assert [own.get("partial") for own in stored["bySilo"].values()] == [["m"], ["m"], None]


def test_subgroup_rows_show_that_a_metric_of_pixels_is_partial():
    pixels = np.tile(RISK[:40, None], 5)
    pixels[0] = np.nan
    value = metrics.by_subgroup(metrics.mean, pixels, groups={"sex": ["f", "m"] * 20})
    found = release([(40, {"m": value})] * 3, results=SUBGROUPS)
    assert [row.examples for row in list_estimates(found.record)] == [120, None, None]
    assert found.estimate()[0] == float(f"{RISK[1:40].mean():.2g}")


@pytest.mark.parametrize(
    "measure",
    [
        metrics.auc,
        metrics.average_precision,
        lambda ill, risk: metrics.auc(ill, np.c_[1 - risk, risk], label="macro"),
        lambda ill, risk: metrics.concordance(np.arange(len(ill)), ill, risk),
    ],
)
def test_only_simulations_have_all_digits_of_rank_statistics(measure):
    for role, simulated in product(("Evaluate", "Train"), (False, True)):
        stored = release(split(measure, ILL, RISK), role=role, results={"bySilo": True}, simulated=simulated).stored
        pooled = stored["external"]["metrics"] if role == "Evaluate" else stored["evaluate"]
        values = [pooled["m"], *(own["metrics"]["m"] for own in stored["bySilo"].values())]
        assert (count_decimals(*values) > 3) == simulated


def test_a_score_group_has_a_mean_risk_with_two_digits():
    levels = np.repeat([0.000537, 0.0123, 0.4567], 100)
    groups = release([(300, {"m": metrics.auc(ILL[:300], levels)})] * 3).stored["external"]["pooled"]["m"]["groups"]
    assert [risk for _, _, risk in groups] == [0.46, 0.012, 0.00054]


def test_metrics_of_pairs_are_never_partial():
    found = release(split(lambda ill, risk: metrics.stratified_auc(ill[1:], risk[1:]), ILL, RISK))
    assert found.record.external.partial == ()
    assert count_decimals(*found.estimate()) == 3


def test_a_partial_mean_of_training_silos_has_two_digits():
    stored = release(split(lambda risk: metrics.mean(risk[1:]), RISK), role="Train", results={"bySilo": True}).stored
    assert stored["evaluate"]["m"] == round(RISK[np.arange(900) % 300 > 0].mean(), 2)
    assert stored["bySilo"]["a"]["metrics"]["m"] == round(RISK[1:300].mean(), 3)


def test_a_script_gets_back_the_exact_value():
    recorder = Recorder(make_job(3, app={"script": "validate.py"}), frozenset(), {}, 0.0)
    for silo in "abc":
        recorder.add_evaluation(ev.EvaluationArrived(silo, 1, 0, 1, 300, {"m": metrics.mean(np.full(299, 0.1234))}))
    recorder.close_evaluation(recorder.record_of(0, 0.0, 0.0), do.CloseEvaluation(0))
    assert recorder.published == {"m": pytest.approx(0.1234)}


def test_a_record_of_release_0_9_is_read_by_the_same_rules():
    curves = {"groups": [[100, 100, 0.5123], [600, 99, 0.1234]], "cutoffs": [0.3, 0.0], "interval": [0.712, 0.778]}
    brier = {"statistics": {"brier": {"value": 0.15, "interval": [0.14, 0.16]}}}
    values = dict.fromkeys(("whole", "gap", "more_gaps"), 0.745321)
    results = {"metrics": values, "intervals": {name: [0.712, 0.778] for name in values}}
    pooled = {
        "whole": curves | brier,
        "gap": curves | brier | {"examplesWithValue": 869},
        "more_gaps": curves | brier | {"examplesWithValue": 868},
    }
    row = {name: {"examples": 450, "value": 0.745321, "interval": [0.701, 0.789], **brier} for name in values}
    record = records.parse(
        {
            "round": 0,
            "external": {
                **results,
                "examples": 900,
                "silos": 3,
                "kinds": dict.fromkeys(values, "auc"),
                "pooled": pooled,
            },
            "bySilo": {silo: {**results, "role": "Evaluate", "examples": 300} for silo in "abc"},
            "subgroups": {"sex": {"rows": [{"levels": [level], "metrics": row} for level in "fm"]}},
        }
    )
    for own in (record.external, *record.by_silo.values()):
        assert own.metrics == {"whole": 0.745, "gap": 0.75, "more_gaps": 0.75}
        assert own.intervals["gap"] == [0.71, 0.78]
    assert record.external.pooled["gap"] == {"fewerExamples": True, "interval": [0.71, 0.78]}
    assert record.external.pooled["whole"]["groups"] == [[100, 100, 0.51], [600, 99, 0.12]]
    assert [tuple(row[1:]) for row in list_estimates(record) if row.metric == "gap" and row.subgroup == "sex=f"] == [
        ("value", "sex=f", None, 0.75, 0.7, 0.79)
    ]


def test_a_new_record_is_not_rounded_again():
    """The half-width 0.0096 rounds to 0.010, whose leading digit is another one."""
    values = np.r_[np.nan, np.tile([0.1773, 0.4713], 450)]
    assert release(split(metrics.mean, values)).estimate() == (0.324, 0.314, 0.334)
