"""The expected values of ε are those on which Google's dp-accounting and Opacus agree."""

import pytest

from umbel.privacy.rdp_accountant import Allowance, BudgetPlan, epsilon_at, gaussian_epsilon

GOLDEN = [  # the sum of 1/z², δ, ε
    (1 / 4**2, 1e-6, 1.1432),
    (100 / 6**2, 1e-5, 8.6033),
    (110 / 6**2 + 10 / 10**2, 1e-5, 9.2883),
    (4 / 2**2, 1e-7, 5.6709),
]


@pytest.mark.parametrize(("precision", "delta", "epsilon"), GOLDEN)
def test_noise_gives_the_known_epsilon_and_back(precision: float, delta: float, epsilon: float) -> None:
    assert gaussian_epsilon(precision, delta) == pytest.approx(epsilon, abs=1e-4)
    allowance = Allowance.of(epsilon, delta)
    assert 0.999 < allowance.precision / precision < 1.0001
    assert epsilon_at(allowance.order, allowance.cost, delta) == pytest.approx(epsilon)


def test_a_part_needs_more_noise_and_another_order_the_same() -> None:
    allowance = Allowance.of(1, 1e-6)
    assert allowance.noise_multiplier == pytest.approx(4.53, abs=0.005)
    assert allowance.part(1 / 4).noise_multiplier == pytest.approx(2 * allowance.noise_multiplier)
    assert allowance.at(3).noise_multiplier == pytest.approx(allowance.noise_multiplier)


@pytest.mark.parametrize(
    ("rounds", "evaluations", "max_trainings", "max_evaluations"),
    [(1, 0, 2, 0), (50, 5, 55, 6), (0, 1, 0, 2), (15, 15, 17, 17)],
)
def test_the_planned_attempts_and_their_repeats_use_the_whole_budget(
    rounds: int, evaluations: int, max_trainings: int, max_evaluations: int
) -> None:
    plan = BudgetPlan.of(rounds, evaluations)
    assert max_trainings * plan.training + max_evaluations * plan.evaluation == pytest.approx(1)
