"""Chooses the Numba kernels that save a job more time than they take to compile, for each server or client process."""

from umbel.fused.compiler import DTYPES, Kernel
from umbel.manifest.strategies import STRATEGIES
from umbel.sizing.need import MIB
from umbel.tensors.codecs import INT4
from umbel.tensors.layout import Layout

SERVER_BYTES = 100 * MIB  # that Numba and the kernels add to a server
SILO_PROCESS_BYTES = 75 * MIB  # and to each of a silo's two processes
MARGIN = 2  # Numba is imported only if a party has room for so many times these bytes

# Compiling takes a party 5 to 7 CPU seconds. With these many weights, it saves that time in about ten rounds.
MIN_INT4_WEIGHTS = 20_000_000
MIN_PLAIN_WEIGHTS = 100_000_000


def choose_for_encoding(layout: Layout, update_codec: str) -> list[Kernel]:
    """Returns the kernels of the silo's process that encodes its updates."""
    dtypes = _large_dtypes(layout, MIN_INT4_WEIGHTS) if update_codec == INT4 else []
    return [Kernel("encode_update", dtype) for dtype in dtypes]


def choose_for_receiving(layout: Layout, *, model_differences: bool) -> list[Kernel]:
    """Returns the kernels of the silo's process that receives the model."""
    dtypes = _large_dtypes(layout, MIN_INT4_WEIGHTS) if model_differences else []
    return [Kernel("add_difference", dtype) for dtype in dtypes]


def choose_for_server(layout: Layout, update_codec: str, model_codec: str, strategy: str) -> list[Kernel]:
    """Returns the server's kernels, in the order in which a round needs them."""
    dtypes = _large_dtypes(layout, MIN_INT4_WEIGHTS if INT4 in (update_codec, model_codec) else MIN_PLAIN_WEIGHTS)
    if not dtypes:
        return []
    kernels = [Kernel("decode", dtype) for dtype in dtypes if update_codec == INT4]
    kernels += [Kernel("add_to_sum", dtype) for dtype in dtypes]
    kernels.append(Kernel("read_sum", "float64"))
    if strategy in STRATEGIES and "momentum" in STRATEGIES[strategy].parameters:
        kernels.append(Kernel("step_nesterov", "float64"))
    kernels.append(Kernel("move_weights", "float32"))
    if model_codec == INT4:
        kernels += [Kernel(name, dtype) for dtype in dtypes for name in ("encode_difference", "add_difference")]
    elif "bfloat16" in dtypes:
        kernels.append(Kernel("round_master", "bfloat16"))
    return kernels


def _large_dtypes(layout: Layout, min_weights: int) -> list[str]:
    """Returns the dtypes that have kernels and at least so many trained weights."""
    large = (region for region in layout.regions if region.trained and region.count >= min_weights)
    return [region.dtype for region in large if region.dtype in DTYPES]
