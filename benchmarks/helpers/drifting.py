"""A workload whose updates look like noise to a codec, and whose training takes next to no time and no memory."""

import zlib
from typing import Any

import numpy as np
from numpy.typing import NDArray

import umbel

ROW = 50_000  # values; every row of every tensor gets the same ones
TENSORS = 10


class Drifting(umbel.Client):
    def initial(self, ctx: umbel.Context) -> dict[str, NDArray[Any]]:
        """``megabytes`` (10⁶ bytes) of ``dtype``."""
        dtype = np.dtype(str(ctx.config["dtype"]))
        rows = 10**6 * int(ctx.config["megabytes"]) // (dtype.itemsize * ROW * TENSORS)
        return {f"layer.{index}": np.zeros((max(1, rows), ROW), dtype) for index in range(TENSORS)}

    def num_examples(self, ctx: umbel.Context) -> int:
        return 100

    def fit(self, parameters: dict[str, Any], ctx: umbel.Context) -> umbel.Update:
        random = np.random.default_rng([ctx.round, zlib.crc32(ctx.silo.encode())])
        for tensor in parameters.values():
            tensor[:] = (tensor[0] + random.normal(0, 0.01, ROW)).astype(tensor.dtype)
        return umbel.Update(parameters)


def app_section(megabytes: int, dtype: str = "bfloat16") -> dict[str, Any]:
    """Returns the section of a job's spec that runs this workload."""
    return {"app": {"client": "drifting:app", "config": {"megabytes": megabytes, "dtype": dtype}}}


app = Drifting()
