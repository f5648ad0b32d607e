"""Lets the silos of a local run or a simulation share the machine's GPUs.

Code that asks for "the GPU" gets the first one that it sees. So each silo sees the same GPUs as without Umbel, but in
an order that begins with another one.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping

from umbel.sdk.device import VISIBLE, count_nvidia_gpus, listed_gpus

# JAX and TensorFlow otherwise take most of a GPU's memory at their first use of it.
NO_RESERVING = {"XLA_PYTHON_CLIENT_PREALLOCATE": "false", "TF_FORCE_GPU_ALLOW_GROWTH": "true"}
JAX_SHARES = ("XLA_PYTHON_CLIENT_MEM_FRACTION", "XLA_CLIENT_MEM_FRACTION")  # each asks JAX to reserve
OTHER_LISTS = ("HIP_VISIBLE_DEVICES", "ROCR_VISIBLE_DEVICES", "ZE_AFFINITY_MASK")  # AMD's and Intel's


def share_gpus(environment: Mapping[str, str], first_gpu: int = 0) -> dict[str, str]:
    """Returns the environment for a process that has to prefer the GPU with this number, counted in a circle."""
    shared = NO_RESERVING | dict(environment)
    if any(name in environment for name in JAX_SHARES) and "XLA_PYTHON_CLIENT_PREALLOCATE" not in environment:
        del shared["XLA_PYTHON_CLIENT_PREALLOCATE"]
    if not first_gpu:
        return shared
    # Only one list is turned, since the numbers in one of AMD's refer to the entries of the other.
    name = next((name for name in (VISIBLE, *OTHER_LISTS) if name in environment), None)
    gpus = listed_gpus(environment[name]) if name else [str(number) for number in range(count_nvidia_gpus())]
    if len(gpus) > 1:
        start = first_gpu % len(gpus)
        shared[name or VISIBLE] = ",".join(gpus[start:] + gpus[:start])
    return shared


def release_cache() -> None:
    """Gives back the GPU memory that torch holds for later tensors."""
    torch = sys.modules.get("torch")
    if torch is None:
        return
    for gpus in (torch.cuda, torch.xpu):
        if gpus.is_initialized():
            gpus.empty_cache()
    if torch.backends.mps.is_available():
        torch.mps.empty_cache()
