"""The workload of `rounds.py`: every silo adds 1 to every value and returns it.

With ``noise`` it adds normally distributed values instead, since zstd would compress equal values to almost nothing.
"""

from functools import cache
from typing import Any

import numpy as np
from numpy.typing import NDArray

import umbel


class Echo(umbel.Client):
    def initial(self, ctx: umbel.Context) -> dict[str, NDArray[np.float32]]:
        """``megabytes`` (10⁶ bytes) or ``kilobytes`` of float32 in ``tensors`` equal tensors."""
        tensors = int(ctx.config["tensors"])
        size = (
            1000 * int(ctx.config["kilobytes"]) if "kilobytes" in ctx.config else 10**6 * int(ctx.config["megabytes"])
        )
        if not size:  # the job starts from a file, whose tensors count
            raise umbel.Unsupported("set megabytes or kilobytes")
        each = size // 4 // tensors
        return {f"layer.{i:03d}": np.zeros(each, np.float32) for i in range(tensors)}

    def num_examples(self, ctx: umbel.Context) -> int:
        return 100

    def fit(self, parameters: dict[str, Any], ctx: umbel.Context) -> umbel.Update:
        if ctx.config.get("gradients"):  # every algorithm can correct these itself
            return umbel.Update.from_gradients(parameters)
        for array in parameters.values():
            array += _noise(array.size) if ctx.config.get("noise") else 1
        return umbel.Update(parameters)


@cache
def _noise(count: int) -> NDArray[np.float32]:
    """Draws the noise only once, so that drawing it does not slow down later rounds."""
    return np.random.default_rng(0).standard_normal(count, np.float32)


app = Echo()
