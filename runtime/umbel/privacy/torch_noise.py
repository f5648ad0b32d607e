"""Secret Gaussian noise as a tensor, fast enough for each step of DP-SGD.

It has the random bits and the transform of `umbel.privacy.randomness.normal`. But the host only makes the bits, and
torch transforms them, on the tensor's device if that has float64. Nothing is kept from one call to the next.
"""

import math
from collections.abc import Sequence

import torch
from torch import Tensor

from umbel.privacy import randomness

# Values at a time, each of which needs about 50 bytes of temporary memory.
CPU_BLOCK = 1 << 15  # they stay in the cache
GPU_BLOCK = 1 << 19  # enough to outweigh the launches of the kernels
RANDOM_BITS = 53  # as many as a float64 holds exactly


def secret_normal(shape: Sequence[int], deviation: float, dtype: torch.dtype, device: torch.device) -> Tensor:
    """Returns independent normal values with the mean 0 and this standard deviation."""
    noise = torch.empty(math.prod(shape), dtype=dtype, device=device)
    transforming_device = device if has_float64(device) else torch.device("cpu")
    block_size = CPU_BLOCK if transforming_device.type == "cpu" else GPU_BLOCK
    scratch = torch.empty(2 * min(len(noise), block_size), dtype=torch.float64, device=transforming_device)
    start = 0
    for words in randomness.draw_words(2 * len(noise), 2 * block_size):
        values = transform_words(torch.from_numpy(words).to(transforming_device), deviation, scratch[: len(words)])
        # A device without float64 cannot even receive it.
        noise[start : start + len(values)] = values if transforming_device == device else values.to(dtype)
        start += len(values)
    return noise.view(tuple(shape))


def transform_words(words: Tensor, deviation: float, scratch: Tensor) -> Tensor:
    """Turns 2n random 64-bit integers into n normal values by the Box-Muller transform. It overwrites the integers and
    ``scratch``, which has as many float64.

    The sine would give n more values. They are left out, since an observer who has both values of a pair can test
    whether floating-point arithmetic could have produced them (Jin et al. 2022).
    """
    radius, angle = scratch.copy_(words.bitwise_and_(2**RANDOM_BITS - 1)).view(2, -1)
    # The 1 moves the uniform values to (0, 1], where the logarithm is finite.
    radius.add_(1).mul_(2.0**-RANDOM_BITS).log_().mul_(-2 * deviation**2).sqrt_()
    angle.mul_(2 * math.pi * 2.0**-RANDOM_BITS).cos_()
    return radius.mul_(angle)


def has_float64(device: torch.device) -> bool:
    """Apple's GPUs and some of Intel's lack it. Unknown devices are not tried, since some silently use float32."""
    if device.type == "xpu":
        return bool(getattr(torch.xpu.get_device_properties(device), "has_fp64", False))
    return device.type in ("cpu", "cuda")
