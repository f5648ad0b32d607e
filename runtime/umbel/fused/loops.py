"""Calls the compiled kernels. Each function says how much it has done, and its caller does the rest with NumPy.

Nothing is done if a kernel is not compiled, or if an array has another dtype or is not contiguous. The functions for
Int4 do whole blocks from the start, up to the first one with a value that is not finite or too large.
"""

from collections.abc import Callable
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from umbel.fused.compiler import Kernel, compiled
from umbel.fused.int4_format import BLOCK, BLOCK_BYTES, LARGEST_USUAL, SHORTEST_BLOCK

Values = NDArray[Any]
Bytes = NDArray[np.uint8]


class BlockResult(NamedTuple):
    """How many ``values`` from the start an Int4 loop has done, and how many encoded ``bytes`` these are."""

    values: int = 0
    bytes: int = 0


def encode_update(trained: Values, received: Values, residual: Values, limit: float, encoded: Bytes) -> BlockResult:
    """Encodes trained − received + residual, while that is within ±``limit``, and updates the residual."""
    kernel = _find_kernel("encode_update", trained, received, residual, encoded)
    if kernel is None or residual.dtype != "bfloat16":
        return BlockResult()
    blocks = _as_blocks(trained), _as_blocks(received), _as_blocks(residual), _as_rows(encoded, len(trained))
    return _run_int4(kernel, *blocks, min(limit, LARGEST_USUAL), float_blocks=2)


def decode(encoded: Bytes, update: Values) -> BlockResult:
    """Decodes into ``update``, which must not overlap ``encoded``."""
    kernel = _find_kernel("decode", update, encoded)
    return _run_int4(kernel, _as_rows(encoded, len(update)), _as_blocks(update)) if kernel else BlockResult()


def add_difference(encoded: Bytes, weights: Values) -> BlockResult:
    """Adds the decoded values to ``weights``."""
    kernel = _find_kernel("add_difference", weights, encoded)
    return _run_int4(kernel, _as_rows(encoded, len(weights)), _as_blocks(weights)) if kernel else BlockResult()


def advance_weights(master: Values, weights: Values, encoded: Bytes) -> BlockResult:
    """Encodes master − weights, and adds the decoded values to ``weights``, which stay finite."""
    kernel = _find_kernel("encode_difference", weights, master, encoded)
    if kernel is None or master.dtype != np.float32 or _find_kernel("add_difference", weights) is None:
        return BlockResult()
    done = _run_int4(kernel, _as_blocks(master), _as_blocks(weights), _as_rows(encoded, len(weights)))
    return add_difference(encoded[: done.bytes], weights[: done.values])


def add_to_sum(update: Values, factor: float, offset: float, total: Values, *, overwrite: bool) -> bool:
    """Adds the bit patterns of update · factor + offset to ``total``. Returns whether it has done so."""
    kernel = _find_kernel("add_to_sum", update, total)
    if kernel is not None:
        kernel(_for_numba(update), factor, offset, total, overwrite)
    return kernel is not None


def read_sum(total: Values, patterns: int, offset: float, out: Values) -> bool:
    """Reads total − patterns as floats, and writes them minus ``offset``. Returns whether it has done so."""
    kernel = _find_kernel("read_sum", out, total)
    if kernel is not None:
        kernel(total, patterns, offset, out)
    return kernel is not None


def step_nesterov(mean: Values, momentum: Values, beta: float, rate: float) -> bool:
    """Updates ``momentum``, and replaces ``mean`` by DiLoCo's step. Returns whether it has done so."""
    kernel = _find_kernel("step_nesterov", mean, momentum)
    if kernel is not None:
        kernel(mean, momentum, beta, rate)
    return kernel is not None


def move_weights(weights: Values, change: Values) -> bool | None:
    """Adds ``change`` to float32 weights. Returns whether they are finite, or None if it has done nothing."""
    kernel = _find_kernel("move_weights", weights, change)
    if kernel is None or change.dtype != np.float64 or change.shape != weights.shape:  # a user's strategy made it
        return None
    return bool(kernel(weights, change))


def round_master(master: Values, weights: Values) -> bool | None:
    """Rounds into bfloat16 weights. Returns whether they are finite, or None if it has done nothing."""
    kernel = _find_kernel("round_master", weights, master)
    return bool(kernel(master, _for_numba(weights))) if kernel else None


def _find_kernel(name: str, weights: Values, *others: Values) -> Callable[..., Any] | None:
    """Returns the kernel for the dtype of ``weights``, if it is compiled and can take all of these arrays."""
    kernel = compiled.get(Kernel(name, weights.dtype.type.__name__)) if compiled else None
    if kernel is None:
        return None
    for array in (weights, *others):
        if type(array) not in (np.ndarray, np.memmap) or not (array.flags.c_contiguous and array.flags.aligned):
            return None
    return kernel


def _run_int4(kernel: Callable[..., int], *arguments: Any, float_blocks: int = 1) -> BlockResult:
    """Gives a kernel its scratch memory, and erases that afterwards, since it holds a block of the update."""
    scratch = [*np.empty((float_blocks, BLOCK), np.float32), np.empty(BLOCK, np.uint8)]
    blocks = kernel(*arguments, *scratch)
    for array in scratch:
        array.fill(0)
    return BlockResult(blocks * BLOCK, blocks * BLOCK_BYTES)


def _count_whole_blocks(count: int) -> int:
    """Returns how many blocks have exactly ``BLOCK`` values.

    Of 2,050 values only the first block is whole, since the second one has 1,026.
    """
    blocks, rest = divmod(count, BLOCK)
    return max(0, blocks - 1) if 0 < rest < SHORTEST_BLOCK else blocks


def _as_blocks(values: Values) -> Values:
    return _for_numba(values)[: BLOCK * _count_whole_blocks(len(values))].reshape(-1, BLOCK)


def _as_rows(encoded: Bytes, count: int) -> Bytes:
    """Returns a view of the encoded bytes with one row per whole block.

    Args:
        count: The number of encoded values.

    Raises:
        ValueError: ``encoded`` is too short, which no kernel checks.
    """
    blocks = _count_whole_blocks(count)
    return encoded[: BLOCK_BYTES * blocks].reshape(blocks, BLOCK_BYTES)


def _for_numba(values: Values) -> Values:
    return values.view(np.uint16) if values.itemsize == 2 else values
