"""Secret random numbers have the right distribution. A right generator fails these tests less than once in 10⁸ runs."""

import numpy as np
from scipy import stats

from umbel.privacy import randomness

COUNT = 6 * randomness.BLOCK + 17


def test_the_distributions_are_uniform_and_normal() -> None:
    assert stats.kstest(randomness.uniform(COUNT), "uniform").pvalue > 1e-9
    noise = randomness.normal(COUNT)
    assert stats.kstest(noise, "norm").pvalue > 1e-9
    assert abs(noise.std() - 1) < 0.01


def test_no_call_and_no_block_repeats_another() -> None:
    one, other = randomness.normal(COUNT), randomness.normal(COUNT)
    assert abs(np.corrcoef(one, other)[0, 1]) < 0.02
    assert len(np.unique(one)) > COUNT - 3
