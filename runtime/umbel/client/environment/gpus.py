"""Reports a GPU that the job has requested and that the user's code cannot see. The client goes on, on the CPU."""

from __future__ import annotations

import logging
import os
from pathlib import Path

from umbel.sdk.device import device

log = logging.getLogger("umbel.client")

REQUESTED = "UMBEL_GPU_REQUESTED"  # set by the silo's agent
MISSING = "gpu-missing"  # a file in the state directory, by which the agent learns of it


def check(state: Path) -> None:
    """Call this after the user's module is imported, because only then torch is asked."""
    if not os.environ.get(REQUESTED):
        return
    if device(0) != "cpu":
        (state / MISSING).unlink(missing_ok=True)
        return
    log.warning(
        "the job has requested a GPU, but none is visible, so ctx.device is cpu; check that the framework is a CUDA "
        "build, that the node's driver is new enough for that CUDA, and the site file's pods.runtimeClassName, or --nv "
        "in slurm.container.options"
    )
    (state / MISSING).touch()
