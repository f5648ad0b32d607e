"""What the report, the export and the status show of an evaluation."""

import html
import re
from dataclasses import replace
from xml.etree import ElementTree

import numpy as np
import pandas as pd
import pytest
from scipy import stats
from statsmodels.stats.meta_analysis import combine_effects

from umbel import metrics
from umbel.analytics.report.training_export import export_training
from umbel.common.contracts.failure_report import CODE
from umbel.errors import CliError
from umbel.report.by_silo import by_silo_lines, rows_of
from umbel.report.metric_notes import list_caveats
from umbel.report.page import Report, render
from umbel.report.records import headline
from umbel.report.validation.estimates import Estimate, list_estimates
from umbel.report.validation.forests import draw_forests
from umbel.report.validation.methods import write_methods
from umbel.runner.progress import measured
from umbel.server.released_rounds import without_silos
from umbel.status.silos import SiloRow

from .releasing import release, report_of, split

RANDOM = np.random.default_rng(0)
RISK = RANDOM.uniform(0.01, 0.99, 300)
ILL = RANDOM.random(300) < RISK


def test_the_export_has_shared_figures_and_plain_names(tmp_path):
    levels = ["<script>", '"&,']
    values = {
        "val/new": metrics.by_subgroup(metrics.auc, ILL, RISK, groups={"=1": levels * 150}),
        "old": metrics.auc(ILL, RISK / 2),
    }
    no_noise = {"minExamples": 1}
    report = report_of(release([(300, values)] * 3, results={"subgroups": {"=1": levels}}, privacy=no_noise).record)
    export_training(report, tmp_path, "study")
    assert set(pd.read_csv(tmp_path / "estimates.csv").subgroup.dropna()) == {f"'=1={level}" for level in levels}
    texts = {file.stem: " ".join(ElementTree.parse(file).getroot().itertext()) for file in tmp_path.glob("*.svg")}
    assert "=1=<script>" in texts["forest-subgroup-val%2Fnew"]
    for name, reference in {
        "roc": "Chance",
        "calibration": "Perfect",
        "decision-curve": "Treat all Treat none",
    }.items():
        assert reference in texts[name]
        assert set(pd.read_csv(tmp_path / f"{name}.csv").metric) == set(values)
    roc = pd.read_csv(tmp_path / "roc.csv").query("metric == 'old'")
    assert np.trapezoid(roc.sensitivity, roc.false_positive_rate) == pytest.approx(values["old"], abs=0.01)
    points = pd.read_csv(tmp_path / "calibration.csv").query("metric == 'old'")
    means = np.average(points[["predicted", "observed"]], axis=0, weights=points.examples)
    assert means == pytest.approx([RISK.mean() / 2, ILL.mean()], abs=0.005)  # risks have two digits
    curve = pd.read_csv(tmp_path / "decision-curve.csv")
    assert list(curve.treat_all) == pytest.approx(list((ILL.mean() - curve.threshold) / (1 - curve.threshold)), 1e-4)
    notes = (tmp_path / "notes.txt").read_text("utf-8")
    assert "one row per patient" in notes
    assert "across hospitals" in notes
    assert f"{3 * ILL.sum()} examples had the outcome" in notes
    assert "secure aggregation" not in notes
    page = render(report)
    assert "<script>" not in page
    assert "round" not in page.partition("<body>")[2].lower()


def test_the_forest_plot_has_heterogeneity_and_counts_what_it_omits():
    samples = [RISK[:100], RISK[100:200] + 0.1, RISK[200:] + 0.3]
    silos = [(100, {"m": metrics.mean(values)}) for values in (*samples, RISK[:5])]
    record = release(silos, results={"bySilo": True}, simulated=True).record
    (forest,) = draw_forests(record)
    expected = combine_effects(np.mean(samples, axis=1), stats.sem(samples, axis=1) ** 2)
    assert "omits 1 of 4 test silos" in forest.caption
    assert "spec.privacy.minExamples" in forest.caption
    assert float(forest.caption.split("Q = ")[1].split(",")[0]) == pytest.approx(expected.q, rel=0.05)
    assert [row[0] for row in forest.points] == ["silo", "a", "b", "c", ""]
    assert "the pooled m omits 1 silo" in render(report_of(record))
    assert release(silos, results={"bySilo": True}, role="Train", simulated=True).record.omitted == {"m": 1}


def test_a_rare_class_in_one_silo_withholds_the_stratified_auc_of_two():
    silos = [*split(metrics.stratified_auc, ILL, RISK), (15, {"m": metrics.stratified_auc(ILL[:15], RISK[:15])})]
    record = release(silos, results={"bySilo": True}).record
    assert [silo for silo, own in record.by_silo.items() if own.metrics] == ["b", "c"]


@pytest.mark.parametrize("role", ["Train", "Evaluate"])
def test_metrics_are_labeled_by_their_kind(role, tmp_path):
    report = report_of(release([(300, {"auc": 0.7, "x": metrics.auc(ILL, RISK)})] * 3, role=role).record)
    export_training(report, tmp_path, "study")
    for text in (render(report), (tmp_path / "notes.txt").read_text("utf-8")):
        assert "counts and sums: x." in text
        assert "Mean of the silos' values: auc." in html.unescape(text)


def test_an_evaluation_job_says_why_a_metric_is_missing():
    values = {"fine": 1.0, "none": metrics.mean([]), "few": metrics.mean([1]), "flat": metrics.auc(0 * ILL, RISK)}
    warnings = release([(300, values)] * 3).warnings
    assert warnings.keys() == {"none", "few", "flat"}
    for name, cause in {"none": "minCohort", "few": "minExamples", "flat": "undefined"}.items():
        assert cause in warnings[name]
    assert release([(300, values)] * 3, role="Train").warnings == {}


def test_subgroups_stay_out_of_the_status():
    assert without_silos({"round": 0, "subgroups": {"sex": {}}, "bySilo": {}}) == {"round": 0}


@pytest.mark.parametrize(
    ("numbers", "text"),
    [
        ((0.86271, 0.839, 0.886), "0.863 (0.839 to 0.886)"),
        ((0.0001234, 0.0001114, 0.0001354), "0.000123 (0.000111 to 0.000135)"),
        ((1234.5678, 1222.5678, 1246.5678), "1235 (1223 to 1247)"),
    ],
)
def test_an_estimate_shows_the_digits_that_its_interval_needs(numbers, text):
    assert Estimate("m", "value", "", 100, *numbers).format() == text


def test_a_subgroups_accuracy_has_wilsons_interval():
    levels = ["a"] * 50 + ["b"] * 5
    accuracy = metrics.by_subgroup(metrics.mean, np.arange(55) >= 8, groups={"g": levels})
    found = release([(55, {"accuracy": accuracy})] * 3, results={"subgroups": {"g": ["a", "b"]}})
    for subgroup, (right, size) in {"g=a": (126, 150), "g=b": (15, 15)}.items():
        expected = stats.binomtest(right, size).proportion_ci(method="wilson")
        assert found.estimate("accuracy", subgroup=subgroup)[1:] == pytest.approx(tuple(expected), abs=0.001)


@pytest.mark.parametrize("value", [0, 0.1, 1])
def test_equal_values_have_no_interval(value):
    found = release([(60, {"m": metrics.mean(np.full(60, value))})] * 3, results={"bySilo": True})
    assert found.estimate() == (pytest.approx(value), None, None)
    assert "95%" not in write_methods(found.record, has_masks=False)
    assert "95%" not in next(draw_forests(found.record)).caption


def test_a_clipped_mean_has_no_interval_and_the_report_says_so():
    mean = metrics.by_subgroup(metrics.mean, RISK + 5, groups={"g": ["a", "b"] * 150})
    found = release([(300, {"m": mean})] * 3, declared={"min": 0, "max": 1}, results={"subgroups": {"g": ["a", "b"]}})
    assert found.estimate() == found.estimate(subgroup="g=a") == (1, None, None)
    page = render(report_of(found.record))
    assert "m lies outside its range" in page
    assert "m in g=a lies outside its range" in page


def test_a_single_silo_has_its_overall_calibration_but_no_curves():
    found = release([(300, {"m": metrics.auc(ILL, RISK)})], results={"bySilo": True})
    assert found.estimate(statistic="brier")[0] == pytest.approx(np.mean((ILL - RISK) ** 2), abs=0.001)
    assert found.record.by_silo["a"].pooled["m"].keys() == {"statistics"}
    methods = write_methods(found.record, has_masks=False)
    assert "DeLong" in methods
    assert "calibration slope" in methods
    assert "figures" not in methods
    assert measured(0, [found.record]) == "evaluated 300 examples in 1 silo"


@pytest.mark.parametrize("masks", ["", "Everyone"])
def test_the_methods_say_why_a_miscounted_metric_has_no_interval(masks):
    values = {"m": metrics.auc(ILL, RISK), "e": metrics.mean(RISK), "s": metrics.stratified_auc(ILL, RISK)}
    methods = write_methods(release([(299, values), (300, values), (300, values)], masks=masks).record, has_masks=False)
    for name in values:
        assert f"the values of {name} give no interval" in methods
    for claim in ("DeLong", "t intervals", "paired", "calibration slope"):
        assert claim not in methods


def test_the_methods_name_the_interval_of_a_macro_auc():
    record = release([(300, {"m": metrics.auc(ILL, np.c_[1 - RISK, RISK], label="macro")})] * 3).record
    assert "the mean of their DeLong limits" in write_methods(record, has_masks=False)
    assert "conservative" in write_methods(record, has_masks=False)
    assert "conservative" not in write_methods(release(split(metrics.auc, ILL, RISK)).record, has_masks=False)


def test_the_methods_do_not_call_a_level_of_few_silos_small():
    def measure(levels):
        return 300, {"m": metrics.by_subgroup(metrics.mean, RISK, groups={"g": levels})}

    silos = [measure(["a", "c"] * 150)] * 3 + [measure(["b"] * 300)]
    methods = write_methods(release(silos, results={"subgroups": {"g": ["a", "b", "c"]}}).record, has_masks=False)
    assert "Levels with too few examples, events or silos were merged" in methods


def test_an_accuracy_with_an_interval_gets_no_note_that_it_has_none():
    pixels = metrics.mean(np.tile(ILL, 2))
    found = release([(300, {"accuracy": pixels, "share": pixels})] * 3)
    assert None not in found.estimate("accuracy")
    (notice,) = list_caveats(found.record)
    assert notice.startswith("the values of share give no interval")


def test_the_brier_score_of_a_rare_event_has_significant_digits():
    ill = np.arange(60_000) % 2500 == 0
    risk = np.where(np.arange(60_000) % 500 == 0, 0.01, 0.0003)
    errors = (ill - risk) ** 2
    low, high = stats.ttest_1samp(errors, 0).confidence_interval()
    (brier,) = (
        row for row in list_estimates(release(split(metrics.auc, ill, risk)).record) if row.statistic == "brier"
    )
    assert brier.format() == f"{errors.mean():.5f} ({low:.5f} to {high:.5f})" == "0.00039 (0.00024 to 0.00055)"


def test_the_export_keeps_the_decimals_of_a_large_mean(tmp_path):
    export_training(report_of(release(split(metrics.mean, RISK + 1234567)).record), tmp_path, "study")
    (row,) = pd.read_csv(tmp_path / "estimates.csv").itertuples()
    expected = stats.ttest_1samp(RISK + 1234567, 0).confidence_interval()
    assert (row.low, row.high) == tuple(np.round(expected, 2))  # the half-width is 0.033


def test_a_comparison_shows_the_metrics_of_an_evaluation_job():
    assert headline(release([(300, {"m": 0.5})] * 3).record) == {"m": 0.5}


def test_the_table_of_silos_has_no_rounds():
    report = report_of(release([(300, {"m": 0.5})] * 3).record)
    for failure in ("", CODE):
        page = render(replace(report, silos=[SiloRow("a", "Ended", rounds="All", failure=failure)]))
        assert "round" not in page.partition("<body>")[2]


@pytest.mark.parametrize("masks", ["", "Everyone"])
@pytest.mark.parametrize(("missing", "note"), [(20, "only 840 of the examples"), (1, "some of the examples have no")])
def test_a_note_counts_the_examples_with_a_value_unless_few_are_missing(masks, missing, note):
    values = {"m": metrics.mean(np.where(np.arange(300) < missing, np.nan, RISK)), "whole": metrics.mean(RISK)}
    record = release([(300, values)] * 3, masks=masks).record
    assert {row.metric: row.examples for row in list_estimates(record)} == {"m": 900, "whole": 900}
    count, rounding = list_caveats(record)
    assert count.startswith(note)
    assert rounding.startswith("m has only rounded values")


def test_no_note_reveals_the_size_of_an_omitted_silo():
    with_values, without_values = ((300, {"m": metrics.mean(values)}) for values in (RISK, RISK * np.nan))
    record = release([with_values] * 3 + [without_values], simulated=True).record
    assert list_caveats(record)[0] == "the pooled m omits 1 silo with too few examples or no value for it"
    assert "900" not in str(list_caveats(record))


def test_the_export_of_a_failed_job_names_the_failure(tmp_path):
    with pytest.raises(CliError, match=r"failed \(NothingEvaluated\)"):
        export_training(
            Report("study", "Failed", "NothingEvaluated", total=0, settings={}, records=[]), tmp_path, "run"
        )


def test_the_table_by_silo_shows_only_the_accurate_digits_of_a_t_interval():
    record = release([(300, {"m": metrics.mean(100 * RISK)})], results={"bySilo": True}).record
    low, high = stats.ttest_1samp(100 * RISK, 0).confidence_interval()
    shown = re.fullmatch(r".* \[(\d+\.\d) to (\d+\.\d)\]", rows_of(record)[1][-1])
    assert list(map(float, shown.groups())) == pytest.approx([low, high], abs=0.1)


def test_a_forest_plot_can_be_read_against_its_axis():
    samples = {"g=a": 100 + RISK[:100], "g=b": 100.3 + RISK[100:]}
    levels = ["a"] * 100 + ["b"] * 200
    mean = metrics.by_subgroup(metrics.mean, np.concatenate([*samples.values()]), groups={"g": levels})
    found = release([(300, {"m": mean})] * 3, results={"subgroups": {"g": ["a", "b"]}}, simulated=True)
    (forest,) = draw_forests(found.record)
    svg = ElementTree.fromstring(f"<svg>{''.join(forest.elements)}</svg>")
    texts = {node.text: (float(node.get("x")), float(node.get("y"))) for node in svg.iter("text")}
    ticks = {x: float(text) for text, (x, y) in texts.items() if texts["all"][1] < y < texts["m"][1]}
    assert 100 <= min(ticks.values()) < max(ticks.values()) <= 101
    assert min(ticks) < texts["m"][0] < max(ticks)
    squares = {node[0].text: node for node in svg.iter("rect")}
    for label, values in samples.items():
        x, y, side = (float(squares[label].get(name)) for name in ("x", "y", "width"))
        assert np.interp(x + side / 2, list(ticks), list(ticks.values())) == pytest.approx(values.mean(), abs=0.002)
        assert y + side / 2 == pytest.approx(texts[label][1], abs=6)


@pytest.mark.parametrize(("role", "title"), [("Train", "Results by silo, round 1:"), ("Evaluate", "Results by silo:")])
def test_the_console_names_the_round_only_for_a_training_job(role, title):
    record = release(split(metrics.mean, RISK), results={"bySilo": True}, role=role).record
    assert title in by_silo_lines([record])
