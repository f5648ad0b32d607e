"""PLD accounting against the exact formula for Gaussian noise, and against values from Google's dp-accounting."""

import json
import math
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any

import pytest
from scipy.stats import norm

from umbel.client.privacy.protection import Protection
from umbel.core.example_dp import make_dp_sgd_settings
from umbel.manifest.changes import state_settings
from umbel.manifest.errors import JobError
from umbel.manifest.migration import DEFAULTS_OF_0_10, migrate
from umbel.privacy import pld_accountant
from umbel.privacy.loss_distribution import Grid, sampled_gaussian
from umbel.privacy.noise import Noise
from umbel.privacy.terms import JobTerms, PrivacyFile, TightNoiseTerms, noise_of

from ..rounds import play

TERMS = TightNoiseTerms("Example", epsilon=2.0, delta=1e-5, clip=1.0, rounds=4, evaluations=0)
BUDGET = {"unit": "Example", "epsilon": 2, "delta": 1e-5, "clip": 1}
# The sampling rate, the steps, the noise multiplier, and dp-accounting's optimistic and pessimistic ε at δ 1e-5.
ESTIMATES = [
    (1 / 3125, 12500, 0.6, 0.7903, 1.0216),
    (1 / 782, 8602, 0.8, 0.7781, 0.9506),
    (0.25, 40, 2.0, 3.9534, 3.9542),
]


def job(**noise: Any) -> Any:
    return play.job(privacy={"differentialPrivacy": BUDGET | noise})


def delta(rate: float, steps: int, multiplier: float, epsilon: float) -> float:
    directions = sampled_gaussian(Grid.around(epsilon, steps), rate, multiplier)
    return max(step.self_compose(steps).delta(epsilon) for step in directions)


def gaussian_delta(mu: float, epsilon: float) -> float:
    """Balle and Wang 2018, theorem 8. ``mu``: the sensitivity divided by the noise."""
    return float(norm.cdf(mu / 2 - epsilon / mu) - math.exp(epsilon) * norm.cdf(-mu / 2 - epsilon / mu))


@pytest.mark.parametrize(("steps", "multiplier", "epsilon"), [(1, 4, 1), (100, 6, 8), (7, 900, 0.01), (50, 0.7, 90)])
def test_without_sampling_delta_is_just_above_the_exact_one(steps: int, multiplier: float, epsilon: float) -> None:
    mu = math.sqrt(steps) / multiplier
    exact = gaussian_delta(mu, epsilon)
    assert exact * (1 - 1e-6) <= delta(1, steps, multiplier, epsilon) <= gaussian_delta(mu, 0.98 * epsilon)


@pytest.mark.parametrize(("rate", "steps", "multiplier", "optimistic", "pessimistic"), ESTIMATES)
def test_with_sampling_epsilon_is_that_of_dp_accounting(
    rate: float, steps: int, multiplier: float, optimistic: float, pessimistic: float
) -> None:
    assert delta(rate, steps, multiplier, max(optimistic, 0.97 * pessimistic)) > 1e-5
    assert delta(rate, steps, multiplier, 1.02 * pessimistic) < 1e-5


@pytest.mark.parametrize(
    ("terms", "steps", "multiplier"),
    [
        # With these multipliers, dp-accounting gives the ε of the planned rounds, and that with all repeats, as:
        (TightNoiseTerms("Example", 1, 1e-6, 1, 3, 3), 3125, 0.6505),  # 0.927 and 0.989
        (TightNoiseTerms("Example", 1, 1e-5, 1, 10, 0), 782, 0.7879),  # 0.951 and 0.993
        (TightNoiseTerms("Example", 8, 1e-6, 1, 20, 4), 10, 1.2942),  # 7.58 and 7.93
    ],
)
def test_the_noise_uses_the_budget(terms: TightNoiseTerms, steps: int, multiplier: float) -> None:
    assert pld_accountant.tight_multiplier(terms, "", 1 / steps, steps) == pytest.approx(multiplier, rel=1e-3)
    assert terms.spent(trainings=0, evaluations=0) == 0
    assert terms.spent(trainings=1, evaluations=0) == terms.epsilon


@pytest.mark.frameworks
@pytest.mark.filterwarnings("ignore:Optimal order is the largest alpha")
@pytest.mark.parametrize(("rows", "rounds"), [(200_000, 3), (50_000, 10)])
def test_opacus_finds_that_the_noise_keeps_the_budget_and_uses_it(rows: int, rounds: int) -> None:
    """Opacus's PRV accountant gives an upper bound, which is at most twice its `eps_error` above the true ε."""
    from opacus.accountants import PRVAccountant

    terms, steps = TightNoiseTerms("Example", 1, 1e-5, 1, rounds, 0), -(-rows // 64)
    multiplier, accountant = pld_accountant.tight_multiplier(terms, "", 64 / rows, steps), PRVAccountant()
    accountant.history = [(multiplier, 64 / rows, steps * terms.plan.trainings)]
    assert 0.97 < accountant.get_epsilon(1e-5, eps_error=0.01) < 1.01


def test_metrics_and_repeated_attempts_are_within_the_budget() -> None:
    terms = TightNoiseTerms("Example", epsilon=2.0, delta=1e-5, clip=1.0, rounds=4, evaluations=2)
    steps = 3
    multiplier = pld_accountant.tight_multiplier(terms, state="", rate=1.0, steps=steps)
    of_metric = terms.allowance.part(terms.plan.evaluation).noise_multiplier
    trainings, evaluations = 4 + 1, 2 + 1  # each with one repeat
    mu = math.sqrt(trainings * steps / multiplier**2 + evaluations / of_metric**2)
    assert 0.9e-5 < gaussian_delta(mu, 2.0) <= 1e-5


def test_a_later_attempt_is_as_private_as_the_first(tmp_path: Path) -> None:
    first = pld_accountant.tight_multiplier(TERMS, str(tmp_path), 1.0, 4)
    assert pld_accountant.tight_multiplier(TERMS, str(tmp_path), 0.5, 2) == first
    assert pld_accountant.tight_multiplier(TERMS, str(tmp_path), 1.0, 16) == pytest.approx(2 * first, rel=0.01)
    assert pld_accountant.tight_multiplier(TERMS, str(tmp_path), 1.0, 4) == first


def test_the_first_schedule_binds_even_where_another_would_need_less_noise_by_itself(tmp_path: Path) -> None:
    pld_accountant.tight_multiplier(TERMS, str(tmp_path), 1.0, 1)
    after_first = pld_accountant.tight_multiplier(TERMS, str(tmp_path), rate=0.01, steps=100)
    by_itself = pld_accountant.tight_multiplier(TERMS, state="", rate=0.01, steps=100)
    assert after_first > 1.1 * by_itself
    (tmp_path / pld_accountant.FILE).write_text("{")
    with pytest.raises(pld_accountant.DamagedSchedule, match="restore it, or start a new job"):
        pld_accountant.tight_multiplier(TERMS, str(tmp_path), 1.0, 1)


def test_a_schedule_for_a_larger_epsilon_does_not_lower_the_noise(tmp_path: Path) -> None:
    loose = pld_accountant.tight_multiplier(replace(TERMS, epsilon=8 * TERMS.epsilon), str(tmp_path), 1.0, 4)
    assert (
        pld_accountant.tight_multiplier(TERMS, str(tmp_path), 1.0, 4)
        == pld_accountant.tight_multiplier(TERMS, "", 1.0, 4)
        > loose
    )


def test_a_silo_takes_the_accounting_from_its_terms_and_keeps_the_schedule_in_its_state(tmp_path: Path) -> None:
    (tmp_path / "privacy.json").write_text(PrivacyFile(JobTerms.of(job())).text)
    noise = Protection(tmp_path / "privacy.json", "s0", tmp_path).noise
    assert noise is not None
    multiplier_of = make_dp_sgd_settings(Noise.from_message(json.loads(json.dumps(asdict(noise)))), {}).tight
    assert multiplier_of is not None
    assert (
        multiplier_of(0.5, 2)
        == json.loads((tmp_path / pld_accountant.FILE).read_text())[noise.terms.text]["multiplier"]
    )


@pytest.mark.parametrize("noise", [{"unit": "Member"}, {"delta": 1e-12}, {"epsilon": 101}, {"accounting": "Renyi"}])
def test_other_jobs_have_the_terms_that_released_silos_know(noise: dict[str, Any]) -> None:
    assert "accounting" not in JobTerms.of(job(**noise)).text


@pytest.mark.parametrize("noise", [{"unit": "Member"}, {"delta": 1e-12}, {"epsilon": 101}])
def test_where_pld_does_not_apply_it_is_refused(noise: dict[str, Any]) -> None:
    with pytest.raises(JobError, match="accounting: PLD needs DP-SGD"):
        job(accounting="PLD", **noise)


@pytest.mark.parametrize("given", [{}, {"accounting": "Renyi"}, {"accounting": "PLD"}])
def test_an_earlier_job_keeps_its_accountant_and_its_stored_settings(given: dict[str, str]) -> None:
    """A ledger finds a job's debit by the text of these terms, so another text would be debited again."""
    earlier = migrate(job(**given), DEFAULTS_OF_0_10)
    assert repr(noise_of(earlier)).startswith("TightNoiseTerms(" if "PLD" in given.values() else "NoiseTerms(")
    assert state_settings(earlier)["spec.privacy.differentialPrivacy"] == BUDGET | given


@pytest.mark.frameworks
@pytest.mark.parametrize("order", [None, 30.0])
def test_the_torch_adapter_takes_the_least_noise_that_also_keeps_a_ledgers_debit(order: float | None) -> None:
    from opacus.accountants.analysis.rdp import compute_rdp

    from .scripts import Silo

    silo, noise = Silo(), Noise(TERMS, seed=0, ledger_order=order)
    context = silo.context(limits=noise.training())
    silo.terms.tight = noise.tight()
    silo.app.fit(silo.model, context)
    found, least = silo.terms.noise_multiplier, pld_accountant.tight_multiplier(TERMS, "", 1 / 3, 3)
    if order is None:
        assert found == least
    else:
        cost = compute_rdp(q=1 / 3, noise_multiplier=found, steps=3 * TERMS.plan.trainings, orders=order)
        assert found >= least
        assert cost <= TERMS.allowance.at(order).cost
