"""Results that could undo a threshold or a rounding, and the notes that explain what is withheld."""

import numpy as np
import pytest
from scipy.special import expit

from umbel import Run, metrics
from umbel.report import records
from umbel.report.by_silo import by_silo_lines
from umbel.report.metric_notes import list_caveats
from umbel.report.validation.curves import draw_curves, list_score_groups
from umbel.report.validation.estimates import explain_gaps, list_silo_estimates
from umbel.report.validation.methods import write_methods

from .releasing import release
from .studies import Study

BY_SILO = {"bySilo": True}
RANDOM = np.random.default_rng(0)
RISK = expit(RANDOM.normal(-1, 1.3, 400))
ILL = RANDOM.random(400) < RISK
SCORES = {"model": RISK, "rule": (RISK > 0.3).astype(int)}


def measure(scores: np.ndarray, size: int = 400) -> tuple[int, dict[str, float]]:
    return size, {"m": metrics.auc(ILL[:size], scores[:size])}


@pytest.mark.parametrize(("levels", "is_published"), [(2, False), (5, False), (6, True)])
def test_a_score_with_few_levels_has_no_calibration_by_silo(levels, is_published):
    scores = (np.floor(RISK * levels) + 0.5) / levels
    record = release([measure(scores)] * 3, results=BY_SILO).record
    assert any(row.statistic != "value" for row in list_silo_estimates(record)) == is_published
    assert ("estimates-by-silo.csv" in "".join(by_silo_lines([record]))) == is_published
    assert "value" in record.external.pooled["m"]["statistics"]["brier"]
    gaps = [gap.partition(" different")[0] for gap in explain_gaps(record)]
    assert gaps == ([] if is_published else ["m in a, b, c has no calibration: with 5 or fewer"])


def test_the_subgroups_of_a_single_silo_have_no_calibration_of_a_rule_either():
    sex = {"sex": np.tile(["f", "m"], 200)}
    found = {name: metrics.by_subgroup(metrics.auc, ILL, scores, groups=sex) for name, scores in SCORES.items()}
    stored = release([(400, found)], results=BY_SILO | {"subgroups": {"sex": ["f", "m"]}}).stored
    first, second = stored["subgroups"]["sex"]["rows"]
    for row in (first, second):
        assert {name: "value" in row["metrics"][name]["statistics"]["brier"] for name in SCORES} == {
            "model": True,
            "rule": False,
        }


def test_a_rule_that_flags_three_patients_has_no_auc_in_that_silo_and_a_second_one():
    silos = [measure(np.arange(400) < 3), *(measure(RISK > 0.3, size) for size in (400, 300, 350))]
    record = release(silos, results=BY_SILO).record
    assert [(row.subgroup, row.statistic) for row in list_silo_estimates(record)] == [("b", "value"), ("d", "value")]
    assert "m" in record.external.metrics


@pytest.mark.parametrize(
    "compute",
    [
        lambda rows: metrics.stratified_auc(ILL[rows], RISK[rows]),
        lambda rows: metrics.concordance(np.arange(1, 401)[rows], ILL[rows], RISK[rows]),
    ],
)
def test_a_metric_of_pairs_is_rounded_in_the_silo_that_lacks_a_value(compute):
    silos = [(400, {"m": compute(slice(start, None))}) for start in (1, 0, 0)]
    record = release(silos, results=BY_SILO).record
    assert [own.partial for own in (*record.by_silo.values(), record.external)] == [("m",), (), (), ()]
    own = record.by_silo["a"]
    assert all(round(number, 2) == number for number in (own.metrics["m"], *own.intervals["m"]))


def test_a_partial_metric_of_pixels_is_rounded_by_silo_too():
    random = np.random.default_rng(0)
    truth = random.integers(0, 2, (40, 4, 4, 4))
    found = np.where(random.random(truth.shape) < 0.9, truth, 1 - truth)
    sex = np.tile(["f", "m"], 20)

    def dice(start: int) -> float:
        return metrics.by_subgroup(metrics.dice, truth[start:], found[start:], groups={"sex": sex[start:]})

    silos = [(40, {"whole": dice(0), "gap": dice(start)}) for start in (1, 0, 0)]
    record = release(silos, results=BY_SILO | {"subgroups": {"sex": ["f", "m"]}}).record
    for own in (record.external, *record.by_silo.values()):
        assert own.partial == ("gap",)
        assert own.metrics["gap"] == round(own.metrics["gap"], 2)


def test_a_record_of_release_0_9_without_pooled_results_is_rounded():
    own = {
        "role": "Evaluate",
        "examples": 300,
        "metrics": {"error": 0.274208, "recall": 0.741379},
        "intervals": {"error": [0.248208, 0.300208], "recall": [0.616, 0.837]},
    }
    external = {"silos": 2, "missing": 0, "examples": None, "metrics": {}, "intervals": {}}
    record = records.parse({"round": 0, "external": external, "bySilo": {"a": own, "b": own}})
    assert record.by_silo["a"].metrics == {"error": 0.27, "recall": 0.7}
    assert record.by_silo["a"].intervals == {"error": [0.24, 0.3], "recall": [0.6, 0.8]}
    assert "did not record whether examples lack a value" in list_caveats(record)[0]


def test_a_rule_that_flags_few_patients_is_in_no_figure_and_a_note_says_why():
    rule = np.arange(400) < 3
    record = release([(400, {"rule": metrics.auc(ILL, rule), "model": metrics.auc(ILL, RISK)})] * 3).record
    figures = list(draw_curves(list_score_groups(record.external)))
    assert [figure.name for figure in figures] == ["roc", "calibration", "decision-curve", "risks-model"]
    assert not any(row[0] == "rule" for figure in figures for row in figure.points)
    gaps = " ".join(explain_gaps(record))
    assert "rule is in no curve or calibration plot" in gaps
    assert "clip" not in gaps


def test_two_silos_get_the_reason_for_no_pooled_results():
    record = release([measure(RISK)] * 2, results=BY_SILO).record
    (notice,) = list_caveats(record)
    assert notice.startswith("there are no pooled results, because fewer than spec.privacy.minCohort silos")
    assert "pooled" not in write_methods(record, has_masks=False).replace(notice, "").lower()


def test_the_note_names_a_small_silo_as_the_cause_of_rounding():
    silos = [*[measure(RISK)] * 3, measure(RISK, 8)]
    assert "on at least spec.privacy.minExamples examples" in release(silos, results=BY_SILO).warnings["m"]
    notes = " ".join(list_caveats(release(silos, results=BY_SILO, simulated=True).record))
    assert "because a silo is omitted" in notes
    assert "a silo below spec.privacy.minExamples is always omitted" in notes
    assert "same patients" not in notes


def test_the_norm_of_an_update_has_three_digits():
    """Like a loss, it is a sum over patients whose digits could tell their outcomes."""
    exact, published = (Study(total=2, privacy={"minExamples": count}).history[-1]["updateNorm"] for count in (1, 11))
    assert published == float(f"{exact:.3g}") != exact


def test_a_run_accepts_its_path_as_a_string(tmp_path):
    assert Run("Complete", "", str(tmp_path)).path == tmp_path
