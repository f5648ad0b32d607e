"""Numba kernels that speed up Int4 compression, aggregation and the server's model update.

`umbel.fused.loops` calls and documents them. Each kernel repeats the floating-point operations of its NumPy definition,
in order.

There is no fast-math, so LLVM neither reorders operations nor contracts them into a fused multiply-add. Numba does not
know bfloat16, so such arrays come as uint16, and `load` and `stored_like` convert their values.

An Int4 kernel has one block in each row of its arrays. It stops before the first block with a value that is not finite
or too large, leaves that block unchanged, and returns the number of blocks processed. Numba widens every integer
operation to 64 bits; the many casts narrow them again, so that LLVM can vectorize the loops.
"""

from collections.abc import Callable
from typing import Any

import numba
import numpy as np
from numba import types
from numba.extending import overload, register_jitable
from numpy import float32, float64, int64, uint8, uint16, uint32

from umbel.fused.int4_format import BLOCK, GROUP, LARGEST_USUAL, SCALES_BYTES

GROUPS = BLOCK // GROUP
LEVELS = float32(7)
ZERO = float32(8)  # the four bits of level 0
ROUNDER = float32(1.5 * 2**23 + 8)  # see `umbel.tensors.int4`
INFINITY_BITS = uint32(0x7F800000)
LARGEST_USUAL_BITS = float32(LARGEST_USUAL).view(uint32)

Array = Any  # inside a kernel, arrays and numbers have Numba's types
Number = Any

# error_model="numpy" allows division by zero, whereas "python" would add a check to each loop.
helper: Callable[[Callable[..., Any]], Callable[..., Any]] = register_jitable(error_model="numpy", forceinline=True)


# ---- single values


@helper
def magnitude_bits(value: Number) -> Number:
    """Returns an integer that sorts like the magnitude of a float32, with NaN above infinity."""
    return uint32(float32(value).view(uint32) & uint32(0x7FFFFFFF))


@helper
def from_bfloat16(bits: Number) -> Number:
    return uint32(uint32(bits) << uint32(16)).view(float32)


@helper
def to_bfloat16(value: Number) -> Number:
    """Rounds to the nearest, and a tie to even. A NaN keeps only its sign, as in ml_dtypes."""
    bits = float32(value).view(uint32)
    rounded = uint32(bits + uint32(0x7FFF) + uint32((bits >> uint32(16)) & uint32(1)))
    quiet_nan = uint32((bits & uint32(0x80000000)) | uint32(0x7FC00000))
    return uint16((rounded if value == value else quiet_nan) >> uint32(16))


# `load` and `stored_like` are stubs. Numba compiles the implementation that `choose_*` selects for the element type.
def load(element: Number) -> Number:
    """Returns an element of an array of weights as a float32."""


def stored_like(element: Number, value: Number) -> Number:
    """Converts a float32 to the storage type of ``element``."""


def choose_load(element: Number) -> Number:
    if element == types.uint16:
        return lambda element: from_bfloat16(element)
    return lambda element: element


def choose_stored_like(element: Number, value: Number) -> Number:
    if element == types.uint16:
        return lambda element, value: to_bfloat16(value)
    return lambda element, value: value


overload(load, strict=False)(choose_load)
overload(stored_like, strict=False)(choose_stored_like)


# ---- one block of Int4. ``values`` and ``codes`` are scratch memory with one element for each value.


@helper
def pack_block(values: Array, codes: Array, encoded: Array, block: Number) -> None:
    """Writes ``values`` as `umbel.tensors.int4.pack` does."""
    for group in range(GROUPS):
        largest = uint32(0)
        for index in range(GROUP):
            largest = max(largest, magnitude_bits(values[GROUP * group + index]))
        scale_bits = uint16(float32(uint32(largest).view(float32) / LEVELS).view(uint32) >> uint32(16))
        encoded[block, 2 * group] = uint8(scale_bits)
        encoded[block, 2 * group + 1] = uint8(scale_bits >> uint16(8))
        divisor = from_bfloat16(scale_bits) if scale_bits else float32(1)
        for index in range(GROUP):
            # Only a subnormal scale has so few bits that the clipping changes a level.
            level = min(max(values[GROUP * group + index] / divisor, -LEVELS), LEVELS)
            codes[GROUP * group + index] = uint8(float32(level + ROUNDER).view(uint32))
    for pair in range(BLOCK // 2):
        encoded[block, SCALES_BYTES + pair] = uint8(codes[2 * pair] | uint8(codes[2 * pair + 1] << uint8(4)))


@helper
def unpack_block(encoded: Array, block: Number, codes: Array, values: Array) -> bool:
    """Fills ``values`` as `umbel.tensors.int4.unpack` does. Returns whether the block's scales are finite."""
    for pair in range(BLOCK // 2):
        both = encoded[block, SCALES_BYTES + pair]
        codes[2 * pair] = uint8(both & uint8(15))
        codes[2 * pair + 1] = uint8(both >> uint8(4))
    for group in range(GROUPS):
        scale = from_bfloat16(encoded[block, 2 * group] | encoded[block, 2 * group + 1] << 8)
        if magnitude_bits(scale) >= INFINITY_BITS:
            return False
        for index in range(GROUP):
            values[GROUP * group + index] = (float32(codes[GROUP * group + index]) - ZERO) * scale
    return True


# ---- the kernels; `umbel.fused.loops` says what each computes


def encode_update(
    trained: Array,
    received: Array,
    residual: Array,
    encoded: Array,
    limit: Number,
    values: Array,
    decoded: Array,
    codes: Array,
) -> int:
    for block in range(len(encoded)):
        largest = uint32(0)
        for index in range(BLOCK):
            value = from_bfloat16(residual[block, index]) + (load(trained[block, index]) - load(received[block, index]))
            values[index] = value
            largest = max(largest, magnitude_bits(value))
        if largest > magnitude_bits(limit):
            return block
        pack_block(values, codes, encoded, block)
        unpack_block(encoded, block, codes, decoded)
        for index in range(BLOCK):
            # The server decodes into the model's dtype, so that rounding belongs to the residual too.
            arriving = load(stored_like(trained[block, index], decoded[index]))
            residual[block, index] = to_bfloat16(values[index] - arriving)
    return len(encoded)


def decode(encoded: Array, update: Array, values: Array, codes: Array) -> int:
    for block in range(len(encoded)):
        if not unpack_block(encoded, block, codes, values):
            return block
        for index in range(BLOCK):
            update[block, index] = stored_like(update[block, index], values[index])
    return len(encoded)


def add_difference(encoded: Array, weights: Array, values: Array, codes: Array) -> int:
    for block in range(len(encoded)):
        if not unpack_block(encoded, block, codes, values):
            return block
        for index in range(BLOCK):
            weights[block, index] = stored_like(weights[block, index], load(weights[block, index]) + values[index])
    return len(encoded)


def encode_difference(master: Array, weights: Array, encoded: Array, values: Array, codes: Array) -> int:
    for block in range(len(encoded)):
        largest = uint32(0)
        for index in range(BLOCK):
            weight = load(weights[block, index])
            values[index] = master[block, index] - weight
            largest = max(largest, max(magnitude_bits(weight), magnitude_bits(master[block, index])))
        if largest > LARGEST_USUAL_BITS:
            return block
        pack_block(values, codes, encoded, block)
    return len(encoded)


def add_to_sum(update: Array, factor: Number, offset: Number, total: Array, overwrite: bool) -> None:
    for index in range(len(update)):
        bits = float64(float64(load(update[index])) * factor + offset).view(int64)
        total[index] = bits if overwrite else total[index] + bits


def read_sum(total: Array, patterns: Number, offset: Number, out: Array) -> None:
    for index in range(len(total)):
        out[index] = int64(total[index] - patterns).view(float64) - offset


def step_nesterov(mean: Array, momentum: Array, beta: Number, rate: Number) -> None:
    for index in range(len(mean)):
        updated = momentum[index] * beta + mean[index]
        momentum[index] = updated
        mean[index] = (mean[index] + beta * updated) * rate


def move_weights(weights: Array, change: Array) -> bool:
    largest = uint32(0)
    for index in range(len(weights)):
        moved = float32(change[index] + float64(weights[index]))
        weights[index] = moved
        largest = max(largest, magnitude_bits(moved))
    return bool(largest < INFINITY_BITS)


def round_master(master: Array, weights: Array) -> bool:
    largest = uint32(0)
    for index in range(len(master)):
        rounded = to_bfloat16(master[index])
        weights[index] = rounded
        largest = max(largest, magnitude_bits(from_bfloat16(rounded)))
    return bool(largest < INFINITY_BITS)


def compile_kernel(name: str, dtype: str) -> Callable[..., Any]:
    """Compiles a kernel for weights of this dtype. The result releases the GIL, and never compiles again."""
    if numba.config.DISABLE_JIT:  # the kernels would run as Python
        raise NotImplementedError("NUMBA_DISABLE_JIT is set")

    def writes(element: Any, dimensions: int = 1) -> Any:
        return types.Array(numba.from_dtype(np.dtype(element)), dimensions, "C")

    def reads(element: Any, dimensions: int = 1) -> Any:
        return writes(element, dimensions).copy(readonly=True)

    weight = uint16 if dtype == "bfloat16" else float32
    values = writes(float32)
    codes = writes(uint8)
    number = types.float64
    update_blocks = (reads(weight, 2), reads(weight, 2), writes(uint16, 2), writes(uint8, 2))
    signatures: dict[Callable[..., Any], tuple[Any, ...]] = {
        encode_update: (*update_blocks, types.float32, values, values, codes),
        decode: (reads(uint8, 2), writes(weight, 2), values, codes),
        add_difference: (reads(uint8, 2), writes(weight, 2), values, codes),
        encode_difference: (reads(float32, 2), reads(weight, 2), writes(uint8, 2), values, codes),
        add_to_sum: (reads(weight), number, number, writes(int64), types.boolean),
        read_sum: (reads(int64), types.int64, number, writes(float64)),
        step_nesterov: (writes(float64), writes(float64), number, number),
        move_weights: (writes(float32), reads(float64)),
        round_master: (reads(float32), writes(uint16)),
    }
    (kernel,) = (function for function in signatures if function.__name__ == name)
    compiled: Callable[..., Any] = numba.njit(signatures[kernel], nogil=True, error_model="numpy")(kernel)
    return compiled
