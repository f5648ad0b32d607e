"""A trial counts for a job only if it was shared, and only if it has withheld what the job would."""

import json
import sys
from dataclasses import replace
from pathlib import Path

import pytest
from commands import umbel
from e2e import study
from e2e.backend import CODE
from needs import linux_only
from unit.operator.agent.silo import IMAGE, client

from umbel.common.contracts.gain_baselines import BaselineMetrics, describe_code, describe_training
from umbel.job import parse, resolve
from umbel.privacy.terms import JobTerms
from umbel_operator.agent.storage.privacy import PrivacyFolder
from umbel_operator.agent.storage.shared_trials import SharedTrial, describe_fit, find_fitting, update_shared


def make_terms(baseline: str) -> JobTerms:
    manifest = study.make_manifest(results={"compareWith": [baseline]}, evaluation={"initial": True})
    return JobTerms.of(resolve(parse(manifest)))


def make_trial(terms: JobTerms, min_examples: int = 11) -> SharedTrial:
    assert terms.comparison is not None
    training = describe_training({}, terms.seed, terms.comparison.rounds, terms.comparison.initial)
    return SharedTrial(
        job="study",
        time="2027-01-15T08:00:00Z",
        setup=training | describe_code(IMAGE, client().client),
        min_examples=min_examples,
        last=BaselineMetrics("sha256:rows", 20, {"loss": 0.5}),
    )


@pytest.mark.parametrize(
    ("by_silo", "of_trial", "differences"),
    [(True, 10, ["privacy.minExamples"]), (True, 11, []), (True, 12, []), (False, 10, [])],
)
def test_results_by_silo_need_a_trial_that_was_as_strict(by_silo: bool, of_trial: int, differences: list[str]) -> None:
    terms = replace(make_terms("Alone"), by_silo=by_silo, min_examples=11)
    assert make_trial(terms, of_trial).list_differences(client(), terms) == differences


async def test_a_trials_metrics_go_only_to_a_job_that_asks_for_them(tmp_path: Path) -> None:
    store = PrivacyFolder(tmp_path)
    terms = make_terms("Alone")
    trial = make_trial(terms)
    await update_shared(store, lambda trials: [trial, *trials])
    assert [found.last.metrics for found in await find_fitting(store, client(), terms)] == [{"loss": 0.5}]
    assert not await find_fitting(store, client(), make_terms("Initial"))
    assert not await find_fitting(store, client(), replace(terms, test_silos={client().silo: {}}))
    await update_shared(store, lambda _: [])
    assert not await find_fitting(store, client(), terms)


@pytest.mark.parametrize("baseline", ["Alone", "BestAlone"])
def test_a_trial_without_its_best_round_is_called_so_where_that_matters(baseline: str) -> None:
    terms = make_terms(baseline)
    assert ("gives only Alone" in describe_fit([make_trial(terms)], client(), terms)) == (baseline == "BestAlone")


@pytest.mark.process
@pytest.mark.essential
@linux_only
def test_a_shared_trial_fits_its_own_job_until_it_is_unshared(tmp_path: Path) -> None:
    study.write_rows(tmp_path / "rows", study.make_rows("south"))
    site = {
        "silo": "south",
        "policy": {"images": [IMAGE]},
        "datasets": {"south": {"path": str(tmp_path / "rows")}},
        "process": {"python": sys.executable, "appPath": [str(CODE)]},
    }
    (tmp_path / "site.yaml").write_text(json.dumps(site))
    options = [f"--site={tmp_path}/site.yaml", f"--state-dir={tmp_path}/state"]
    job = tmp_path / "job.yaml"

    def show(seed: int) -> str:
        job.write_text(json.dumps(study.make_manifest(app={"client": "risk:app", "image": IMAGE}, seed=seed)))
        return " ".join(umbel("agent", "show", "--manifest", job, *options).split())

    assert "has no shared trial that fits. " in show(seed=1)
    umbel("agent", "try", job, "--train", "--share", "--yes", *options)
    (shared,) = json.loads((tmp_path / "state/privacy/shared-trials.json").read_text())
    assert shared["last"]["metrics"]["loss"] == pytest.approx(study.measure_baseline("Alone", "south"), abs=1e-6)
    assert "differs in the seed." in show(seed=2)
    assert "fits, if its client finds the same data" in show(seed=1)
    umbel("agent", "try", job, "--unshare", *options)
    assert "has no shared trial that fits. " in show(seed=1)
