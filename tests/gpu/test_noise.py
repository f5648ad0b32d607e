"""Secret noise on this machine's accelerator, against SciPy. Right noise fails less than once in 10⁷ runs."""

import tracemalloc

import numpy as np
import pytest
import torch
from scipy import stats

from umbel.privacy import randomness, torch_noise

pytestmark = pytest.mark.frameworks

COUNT = 3 * torch_noise.GPU_BLOCK + 17
DEVIATION = 2.5
LEVEL = 1e-9


def draw(accelerator, count: int = COUNT) -> np.ndarray:
    noise = torch_noise.secret_normal([count], DEVIATION, torch.float32, torch.device(accelerator.kind))
    assert noise.device.type == accelerator.kind
    return noise.cpu().double().numpy() / DEVIATION


def test_noise_is_normal_into_both_tails(accelerator) -> None:
    noise = draw(accelerator)
    assert stats.kstest(noise, "norm", method="asymp").pvalue > LEVEL
    assert LEVEL < stats.chi2.cdf(noise @ noise, COUNT) < 1 - LEVEL
    for limit in (2, 3, 4, 5):
        for beyond in (noise > limit, noise < -limit):
            assert stats.binomtest(int(beyond.sum()), COUNT, stats.norm.sf(limit)).pvalue > LEVEL


def test_noise_is_independent_of_its_neighbors_and_of_torchs_seed(accelerator) -> None:
    torch.manual_seed(0)
    noise = draw(accelerator)
    torch.manual_seed(0)
    lags = (1, 2, torch_noise.CPU_BLOCK, torch_noise.GPU_BLOCK)
    for one, other in [(noise, draw(accelerator)), *((noise[lag:], noise[:-lag]) for lag in lags)]:
        assert stats.pearsonr(one, other).pvalue > LEVEL
        assert stats.pearsonr(abs(one), abs(other)).pvalue > LEVEL


def test_noise_has_a_radius_of_53_bits_for_each_value(accelerator, monkeypatch) -> None:
    """No sample reaches these tails. At the angle 0, a value is a quantile of the Rayleigh distribution."""
    radii = np.array([0, 1, 2**20, 2**52, 2**53 - 2, 2**53 - 1])
    monkeypatch.setattr(randomness, "draw_words", lambda *_: [np.concatenate([radii - 2**62, 0 * radii])])
    np.testing.assert_allclose(draw(accelerator, len(radii)), stats.rayleigh.isf((radii + 1) / 2**53), rtol=1e-6)


def test_noise_needs_random_bits_for_one_block_at_a_time(accelerator) -> None:
    tracemalloc.start()  # it sees NumPy's memory, and not torch's
    try:
        torch_noise.secret_normal([4 * COUNT], 1.0, torch.float32, torch.device(accelerator.kind))
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 40 * torch_noise.GPU_BLOCK


def test_noise_has_any_shape(accelerator) -> None:
    for shape in [(), (0, 3), (2, 3)]:
        assert torch_noise.secret_normal(shape, 1.0, torch.float16, torch.device(accelerator.kind)).shape == shape
