"""Chooses the device on which a process of the user's code trains."""

import ctypes
import functools
import os
import re
import sys
from collections.abc import Mapping

VISIBLE = "CUDA_VISIBLE_DEVICES"
WORKER = "UMBEL_SIMULATION_WORKER"  # the number of a simulation's worker process
NVML = "libnvidia-ml.so.1"  # the management library that comes with NVIDIA's driver


def device(local_rank: int, surroundings: Mapping[str, str] = os.environ) -> str:
    """Returns the device by torch's name.

    Slurm and other schedulers show each process only its own GPU, as number 0. A process that sees all GPUs of its node
    takes the one with the number of its rank. The workers of a simulation take the GPUs in turn.
    """
    count = visible_gpus(surroundings)
    return f"{gpu_type()}:{(local_rank + int(surroundings.get(WORKER, 0))) % count}" if count else "cpu"


def gpu_type() -> str:
    """Returns torch's name for this process's GPUs: ``xpu`` for Intel's, and ``cuda`` for NVIDIA's and AMD's."""
    torch = sys.modules.get("torch")
    return "xpu" if torch is not None and not torch.cuda.is_available() and torch.xpu.is_available() else "cuda"


def visible_gpus(surroundings: Mapping[str, str] = os.environ) -> int:
    """Counts the GPUs that this process sees. torch would know best, but takes seconds to import, so it is asked only
    if the user's code has imported it. Otherwise NVIDIA's driver is."""
    torch = sys.modules.get("torch")
    if torch is not None:
        # torch also counts the GPUs of a driver that is too old for its CUDA, although it cannot use them.
        gpus = getattr(torch, gpu_type())
        return int(gpus.device_count()) if gpus.is_available() else 0
    present = count_nvidia_gpus()
    return min(present, len(listed_gpus(surroundings[VISIBLE]))) if VISIBLE in surroundings else present


def listed_gpus(variable: str) -> list[str]:
    """Returns the entries of a value of CUDA_VISIBLE_DEVICES. CUDA ignores everything from the first invalid one on."""
    valid = re.match(r"(?:(?:\d+(?:\.\d+)?|GPU-[^,]+|MIG-[^,]+)(?:,|$))*", variable.replace(" ", ""))
    return [entry for entry in (valid[0] if valid else "").split(",") if entry]


@functools.cache
def count_nvidia_gpus() -> int:
    """Counts all that the process may use, whatever CUDA_VISIBLE_DEVICES says. Unlike CUDA, NVML allows later forks."""
    try:
        nvml = ctypes.CDLL(NVML)
    except OSError:
        return 0
    if nvml.nvmlInit_v2() != 0:
        return 0
    count = ctypes.c_uint()
    has_failed = nvml.nvmlDeviceGetCount_v2(ctypes.pointer(count)) != 0
    nvml.nvmlShutdown()
    return 0 if has_failed else count.value
