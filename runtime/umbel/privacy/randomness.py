"""Random numbers that nobody can draw again, for the noise and the batches of differential privacy.

They never come from ``spec.seed``, which the server and all silos know. A secret seed for torch would not do either:
its CPU generator uses 32 bits of a seed, and these can be tried out.
"""

import os
from collections.abc import Iterator

import numpy as np
from cryptography.hazmat.primitives.ciphers import Cipher, CipherContext, algorithms, modes
from numpy.typing import NDArray

BLOCK = 1 << 15  # values at a time, so that the temporary arrays stay in the cache


def _open_keystream() -> CipherContext:
    """Returns AES-256-CTR under a new key from the operating system. Each draw has its own, so there is no state that a
    fork or a checkpoint could copy."""
    return Cipher(algorithms.AES(os.urandom(32)), modes.CTR(bytes(16))).encryptor()


def draw_words(count: int, block_size: int) -> Iterator[NDArray[np.int64]]:
    """Yields ``count`` random 64-bit integers in blocks. Each block overwrites the one before."""
    keystream = _open_keystream()
    zeros = memoryview(bytes(8 * min(count, block_size)))
    words = np.empty(min(count, block_size) + 2, np.int64)  # `update_into` asks for 16 spare bytes
    for start in range(0, count, block_size):
        size = min(block_size, count - start)
        keystream.update_into(zeros[: 8 * size], words.view(np.uint8).data)
        yield words[:size]


def uniform(count: int) -> NDArray[np.float64]:
    """Returns values in [0, 1) with 53 random bits each."""
    words = np.frombuffer(_open_keystream().update(bytes(8 * count)), np.uint64)
    return (words >> np.uint64(11)).astype(np.float64) * 2.0**-53


def normal(count: int) -> NDArray[np.float64]:
    """Returns values of the standard normal distribution, by the Box-Muller transform.

    Only one value of each pair is used: an observer who has both can test whether floating-point arithmetic could have
    produced them (Jin et al. 2022).
    """
    values = np.empty(count)
    for start in range(0, count, BLOCK):
        block = values[start : start + BLOCK]
        radius, angle = uniform(2 * len(block)).reshape(2, -1)
        np.multiply(np.sqrt(-2 * np.log(1 - radius)), np.cos(2 * np.pi * angle), out=block)
    return values
