"""With default settings, nothing that five hospitals publish gives a patient's data or a hospital's numbers.

Each computation also runs on jobs that have asked for no thresholds and for exact results. There it has to succeed,
which shows that the tests can fail.
"""

import io
import json
from collections.abc import Iterator
from typing import NamedTuple

import numpy as np
import pandas as pd
import pytest
import statsmodels.api as sm
from scipy.special import expit
from sklearn.metrics import brier_score_loss, log_loss, recall_score, roc_auc_score

from . import subtractions
from .five_hospitals import FOLLOW_UP, PATIENTS, SIZES, SMALL, Published, five_hospitals

pytestmark = [pytest.mark.api, pytest.mark.process]

ILL = PATIENTS.ill
IN_SMALL = PATIENTS.hospital == SMALL


class Jobs(NamedTuple):
    is_exempt: bool
    training: Published
    validation: Published
    analysis: Published

    def model_of(self, job: str) -> tuple[Published, pd.Series]:
        """Returns what a job has published, and the logits of its last model."""
        if job == "validation":
            return self.validation, PATIENTS.model
        slope, intercept = self.training.result["w"]
        return self.training, slope * PATIENTS.marker + intercept


@pytest.fixture(scope="module", params=[False, True], ids=["defaults", "exempt"])
def jobs(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Jobs:
    with five_hospitals(tmp_path_factory, is_exempt=request.param) as study:
        return Jobs(request.param, study.train(), study.validate(), study.analyze())


def read_history(published: Published) -> list[dict]:
    return [json.loads(line) for line in published.texts["volume/job/history.jsonl"].split("\n") if line]


def test_every_source_was_read_and_has_the_metrics(jobs: Jobs) -> None:
    sources = ("status", "server's metrics", "operator's metrics", "umbel status", "volume/job/history.jsonl")
    downloads = ("report.html", "result.record.json", "export/metrics.csv")
    for source in (*sources, *(f"download/{name}" for name in downloads)):
        assert "recall" in jobs.training.texts[source], source
    assert [record["evaluation"]["missing"] for record in read_history(jobs.training)][:2] == [0, 1]


def test_a_missed_round_does_not_give_the_hospitals_patients_and_events(jobs: Jobs) -> None:
    texts = jobs.training.texts
    assert ((137, 3) in subtractions.subtract_populations(texts)) == jobs.is_exempt
    assert (len(PATIENTS) - SIZES[SMALL] in subtractions.list_numbers(texts)) == jobs.is_exempt
    assert (read_history(jobs.training)[1]["evaluate"].keys() == {"loss"}) != jobs.is_exempt


def test_two_aucs_do_not_give_the_outcome_of_the_patient_without_a_lab_value(jobs: Jobs) -> None:
    differences = subtractions.subtract_populations(jobs.training.texts)
    assert ((1, 1) in differences) == bool(differences) == jobs.is_exempt
    assert not subtractions.subtract_populations(jobs.validation.texts)  # test silos never show a partial table


@pytest.mark.parametrize("job", ["training", "validation"])
def test_the_digits_of_a_loss_do_not_tell_who_is_ill(jobs: Jobs, job: str) -> None:
    published, logits = jobs.model_of(job)
    found = subtractions.solve_loss(published.texts, logits, ILL, unknown=IN_SMALL)
    assert (tuple(np.flatnonzero(ILL & IN_SMALL)) in found) == jobs.is_exempt


def test_the_digits_of_an_updates_norm_do_not_tell_who_is_ill(jobs: Jobs) -> None:
    found = subtractions.solve_first_step(jobs.training.texts, PATIENTS.marker, ILL, unknown=IN_SMALL)
    assert (tuple(np.flatnonzero(ILL & IN_SMALL)) in found) == jobs.is_exempt


@pytest.mark.parametrize("job", ["training", "validation"])
def test_a_mean_of_recalls_does_not_give_each_hospitals_detected_cases(jobs: Jobs, job: str) -> None:
    published, logits = jobs.model_of(job)
    hospitals = PATIENTS.assign(detected=ILL & (expit(logits) > 0.3)).groupby("hospital")
    detected = hospitals.detected.sum()
    found = subtractions.solve_mean_recall(published.texts, hospitals.size(), hospitals.ill.sum(), detected.sum())
    assert (tuple(detected) in found) == jobs.is_exempt


def test_a_model_beside_its_recalibration_does_not_give_the_outcomes_between_their_cutoffs(jobs: Jobs) -> None:
    (record,) = read_history(jobs.validation)
    tables = [record["external"]["pooled"][name]["groups"] for name in ("auc", "auc_recalibrated")]
    by_rank = PATIENTS.sort_values("model", ascending=False).ill.to_numpy()
    differences = subtractions.subtract_rankings(*tables)
    assert any(stop - start == 1 for start, stop in differences), "two cutoffs have one patient between them"
    is_right = [events == by_rank[start:stop].sum() for (start, stop), events in differences.items()]
    # With noise, about one in ten is right by chance, and the reader cannot tell which.
    assert all(is_right) if jobs.is_exempt else np.mean(is_right) < 0.6


def test_table_1_and_a_rate_model_do_not_give_a_patients_follow_up(jobs: Jobs) -> None:
    assert (abs(subtractions.subtract_follow_up(jobs.analysis.result) - FOLLOW_UP) < 5) == jobs.is_exempt


def test_the_secret_of_the_noise_stays_in_the_servers_state(jobs: Jobs) -> None:
    for published in (jobs.training, jobs.validation):
        assert len(published.secrets) == (0 if jobs.is_exempt else 1)
        assert not [source for source, text in published.texts.items() for key in published.secrets if key in text]


def test_the_rounds_have_no_score_groups_but_the_report_has_curves(jobs: Jobs) -> None:
    assert ('"groups"' in jobs.training.texts["volume/job/history.jsonl"]) == jobs.is_exempt
    assert "ROC curve (auc)" in jobs.training.texts["download/report.html"]


def list_expected_estimates() -> Iterator[tuple[str, str, float]]:
    risks = expit(PATIENTS.model)
    yield "loss", "value", log_loss(ILL, risks)
    yield "recall", "value", recall_score(ILL, risks > 0.3)
    for metric, logits in {"auc": PATIENTS.model, "auc_recalibrated": PATIENTS.recalibrated}.items():
        yield metric, "value", roc_auc_score(ILL, logits)
        yield metric, "brier", brier_score_loss(ILL, expit(logits))
        yield metric, "observed_expected", ILL.sum() / expit(logits).sum()
        yield metric, "calibration_slope", sm.Logit(ILL, sm.add_constant(logits)).fit(disp=0).params.iloc[1]


def test_the_estimates_equal_those_of_the_pooled_rows_to_three_digits(jobs: Jobs) -> None:
    texts = jobs.validation.texts
    published = pd.read_csv(io.StringIO(texts["download/export/estimates.csv"])).set_index(["metric", "statistic"])
    for metric, statistic, expected in list_expected_estimates():
        value = published.value[metric, statistic]
        assert (round(value, 3) if jobs.is_exempt else value) == round(expected, 3), (metric, statistic)
    for figure in ("roc", "calibration", "decision-curve"):
        assert "auc_recalibrated" in texts[f"download/export/{figure}.svg"]
