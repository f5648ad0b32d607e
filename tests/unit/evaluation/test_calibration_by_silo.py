"""Each test silo's own calibration, with results by silo."""

import numpy as np
import pandas as pd
import pytest
import statsmodels.api as sm
from scipy.special import expit, logit
from sklearn.metrics import brier_score_loss

from umbel import metrics
from umbel.analytics.report.training_export import export_training
from umbel.report.page import render
from umbel.report.validation.estimates import explain_gaps, list_silo_estimates
from umbel.report.validation.forests import draw_forests

from .releasing import release, report_of

BY_SILO = {"bySilo": True}


def draw_patients(shift: float, size: int = 400) -> tuple[np.ndarray, np.ndarray]:
    random = np.random.default_rng(size + round(10 * shift))
    risk = expit(random.normal(-1, 1.2, size))
    return random.random(size) < expit(logit(risk) + shift), risk


def measure(ill: np.ndarray, risk: np.ndarray) -> tuple[int, dict[str, float]]:
    return len(ill), {"m": metrics.auc(ill, risk)}


def list_calibrated_silos(record) -> list[str]:
    return [row.subgroup for row in list_silo_estimates(record) if row.statistic == "brier"]


@pytest.mark.parametrize("count", [1, 2, 3])
def test_each_silo_has_its_calibration_in_the_report_and_the_export(count, tmp_path):
    silos = dict(zip("abc", map(draw_patients, [-0.6, 0.5, 0][:count]), strict=False))
    found = release([measure(*patients) for patients in silos.values()], results=BY_SILO, simulated=True)
    report = report_of(found.record)
    export_training(report, tmp_path, "study")
    table = pd.read_csv(tmp_path / "estimates-by-silo.csv").set_index(["silo", "statistic"])
    for silo, (ill, risk) in silos.items():
        line = sm.Logit(ill, sm.add_constant(logit(risk))).fit(disp=0)
        offset = sm.GLM(ill, np.ones(len(ill)), sm.families.Binomial(), offset=logit(risk)).fit()
        expected = {
            "calibration_slope": line.params[1],
            "calibration_intercept": offset.params[0],
            "observed_expected": ill.sum() / risk.sum(),
            "brier": brier_score_loss(ill, risk),
        }
        assert list(table.loc[(silo, "calibration_slope"), ["low", "high"]]) == pytest.approx(
            line.conf_int()[1], abs=0.001
        )
        for statistic, value in expected.items():
            forest = pd.read_csv(tmp_path / f"forest-{statistic}-m.csv").set_index("silo")
            assert forest.value[silo] == table.value[silo, statistic] == pytest.approx(value, abs=0.001)
            assert len(forest) == count + (count == 3), "only three silos have a pooled row"
            assert (tmp_path / f"forest-{statistic}-m.svg").exists()
    assert "m: observed / expected by silo" in render(report)
    assert "The calibration slope, and the intercept" in (tmp_path / "notes.txt").read_text("utf-8")


def test_complementary_suppression_removes_the_calibration_too():
    rare = np.arange(400) < 5, draw_patients(0)[1]
    silos = [measure(*draw_patients(0, size)) for size in (400, 300, 500)]
    found = release([*silos, measure(*rare)], results=BY_SILO)
    assert list_calibrated_silos(found.record) == ["a", "c"]
    for silo in "bd":
        assert not found.stored["bySilo"][silo].get("pooled")
    assert all("omits 2 of 4" in forest.caption for forest in draw_forests(found.record))


def test_a_silo_in_which_the_auc_is_partial_has_no_calibration():
    ill, risk = draw_patients(0)
    silos = [measure(ill, risk), (401, measure(ill, risk)[1]), measure(ill, risk)]
    found = release(silos, results=BY_SILO)
    assert list_calibrated_silos(found.record) == ["a", "c"]
    assert "statistics" not in str([found.stored["bySilo"]["b"], found.stored["external"]])


def test_training_silos_have_no_calibration():
    assert "statistics" not in str(release([measure(*draw_patients(0))] * 3, results=BY_SILO, role="Train").stored)


def test_an_undefined_statistic_names_its_silo():
    ill, risk = draw_patients(0)
    (gap,) = explain_gaps(release([measure(ill, risk), measure(ill, np.append(risk[1:], 0))], results=BY_SILO).record)
    assert gap.startswith("m in b has no calibration slope or calibration intercept: a score is exactly 0")
