"""What the report, the export and the status show of an evaluation."""

from __future__ import annotations

from xml.etree import ElementTree

import numpy as np
import pandas as pd
import pytest
from scipy import stats
from statsmodels.stats.meta_analysis import combine_effects

from umbel import metrics
from umbel.analytics.report.training_export import export_training
from umbel.report.page import Report, render
from umbel.report.validation.estimates import Estimate
from umbel.report.validation.forests import draw_forests
from umbel.server.released_rounds import without_silos

from .releasing import release, split

RANDOM = np.random.default_rng(0)
RISK = RANDOM.uniform(0.01, 0.99, 300)
ILL = RANDOM.random(300) < RISK


def report_of(record) -> Report:
    return Report("study", "Complete", "AllRoundsCommitted", total=record.round, settings={}, records=[record])


def test_the_export_has_shared_figures_and_plain_names(tmp_path):
    levels = ["<script>", '"&,']
    values = {
        "val/new": metrics.by_subgroup(metrics.auc, ILL, RISK, groups={"=1": levels * 150}),
        "old": metrics.auc(ILL, RISK / 2),
    }
    report = report_of(release([(300, values)] * 3, results={"subgroups": {"=1": levels}}).record)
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
    assert means == pytest.approx([RISK.mean() / 2, ILL.mean()], abs=0.001)
    curve = pd.read_csv(tmp_path / "decision-curve.csv")
    assert list(curve.treat_all) == pytest.approx(list((ILL.mean() - curve.threshold) / (1 - curve.threshold)), 1e-4)
    notes = (tmp_path / "notes.txt").read_text("utf-8")
    assert "one row per patient" in notes
    assert "across hospitals" in notes
    assert "secure aggregation" not in notes
    page = render(report)
    assert "<script>" not in page
    assert "round" not in page.partition("<body>")[2].lower()


def test_the_forest_plot_has_heterogeneity_and_counts_what_it_omits():
    samples = [RISK[:100], RISK[100:200] + 0.1, RISK[200:] + 0.3]
    silos = [(100, {"m": metrics.mean(values)}) for values in (*samples, RISK[:5])]
    record = release(silos, results={"bySilo": True}).record
    (forest,) = draw_forests(record)
    expected = combine_effects(np.mean(samples, axis=1), stats.sem(samples, axis=1) ** 2)
    assert "omits 1 of 4 test silos" in forest.caption
    assert float(forest.caption.split("Q = ")[1].split(",")[0]) == pytest.approx(expected.q, rel=0.05)
    assert [row[0] for row in forest.points] == ["silo", "a", "b", "c", ""]
    assert "the pooled m omits 1 silo" in render(report_of(record))
    assert release(silos, results={"bySilo": True}, role="Train").record.omitted == {"m": 1}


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
        assert "Mean over silos, of their own values: auc." in text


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
