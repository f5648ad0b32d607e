"""The bytes of one block of the 4-bit codec. `codecs` cuts a layout into blocks.

Each 64 values share a scale, so that an outlier costs few of them their precision. That makes 4.25 bits a value. The
rounding is to the nearest level, and biased, so the sender has to add the rounding error to its next update.

A block has the scales of its groups as bfloat16, and then two values in each byte, the first in the low bits. For
example, if a group's largest magnitude is 3.5, its scale is 3.5 / 7 = 0.5. Then 1.1 and −0.6 have the levels 2 and −1.
Levels are stored plus 8, so their byte is 0x7A.
"""

import math

import numpy as np
from numpy.typing import NDArray

from umbel.fused import int4_format, loops

GROUP = 64  # values with one scale
SCALE_BYTES = 2
LEVELS = 7
ZERO = 8  # the four bits of level 0
# Adding it rounds a small float32 to an integer, and leaves that integer plus ZERO in the lowest byte.
ROUNDER = np.float32(1.5 * 2**23 + ZERO)
SMALLEST_USUAL = 1e-30  # a smaller scale may have so few bits that a level exceeds LEVELS

Floats = NDArray[np.float32]


def block_length(size: int) -> int:
    """Returns the bytes of a block with so many values."""
    return SCALE_BYTES * math.ceil(size / GROUP) + math.ceil(size / 2)


def pack(blocks: Floats) -> bytes:
    """Encodes each row as one 4-bit block. Scales are rounded down, so no value exceeds the largest of its group."""
    count, size = blocks.shape
    padded = np.pad(blocks, ((0, 0), (0, -size % GROUP))) if size % GROUP else blocks
    groups = padded.reshape(count, -1, GROUP)
    levels = np.abs(groups)
    # Non-negative floats sort like their bit patterns, and NumPy compares integers faster.
    largest = levels.view(np.uint32).max(axis=2).view(np.float32)
    with np.errstate(all="ignore"):  # the server refuses what is not finite
        scale_bits = ((largest / np.float32(LEVELS)).view(np.uint32) >> 16).astype(np.uint16)  # cut to bfloat16
        scales = scale_bits.view("bfloat16").astype(np.float32)
        np.divide(groups, np.where(scales == 0, np.float32(1), scales)[..., np.newaxis], out=levels)
        # With usual scales every level is in range already, which saves two passes.
        if not np.isfinite(scales).all() or scales[scales < SMALLEST_USUAL].any():
            np.clip(np.nan_to_num(levels, copy=False), -LEVELS, LEVELS, out=levels)
        levels += ROUNDER
    # Take the lowest byte of each float, and then pack each pair of them: 0x0B0A becomes 0xBA.
    neighbors = levels.view(np.uint32).astype(np.uint8).reshape(count, -1).view(np.uint16)
    neighbors |= neighbors >> 4
    pairs = neighbors.astype(np.uint8)
    return np.concatenate([scale_bits.view(np.uint8), pairs[:, : math.ceil(size / 2)]], axis=1).tobytes()


def unpack(data: NDArray[np.uint8], into: NDArray[np.generic], size: int) -> float:
    """Decodes ``data``, which has whole blocks of ``size`` values, and overwrites it. Returns the allowance for the
    squared rounding error, as every decoder does. It is 0, because the sender makes up for that error."""
    if size == int4_format.BLOCK:  # the fused loop takes as many blocks as it can
        done = loops.decode(data, into)
        data[: done.bytes] = 0
        data = data[done.bytes :]
        into = into[done.values :]
        if not len(data):
            return 0.0
    rows = data.reshape(-1, block_length(size))
    groups = math.ceil(size / GROUP)
    scales = np.ascontiguousarray(rows[:, : SCALE_BYTES * groups]).view("bfloat16").astype(np.float32)
    pairs = rows[:, SCALE_BYTES * groups :]
    # Spread each pair over two bytes: 0xBA becomes 0x0B0A. A short last group is padded.
    neighbors = np.zeros((len(rows), groups * GROUP // 2), np.uint16)
    neighbors[:, : pairs.shape[1]] = pairs
    shifted = neighbors << 4
    neighbors |= shifted
    neighbors &= 0x0F0F
    levels = neighbors.view(np.int8)
    levels -= ZERO
    values = levels.astype(np.float32)
    with np.errstate(all="ignore"):
        values.reshape(len(rows), groups, GROUP)[...] *= scales[..., np.newaxis]
        into.reshape(-1, size)[...] = values[:, :size]
    for copy in (data, scales, neighbors, shifted, values):  # leave no copy of the update in memory
        copy.view(np.uint8).fill(0)
    return 0.0
