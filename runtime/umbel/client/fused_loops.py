"""Starts the fused loops in one of a silo's two processes, if they repay that and its memory has room for them.

This is done after the first training. Only then is it known how much memory the user's code takes, and that code has
made its imports, which Numba's could disturb from another thread.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence

from umbel.common import cores
from umbel.core.task_batch import JoinedJob
from umbel.fused.compiler import Kernel, compile_in_background
from umbel.sizing import kernels, machine
from umbel.tensors import codecs

log = logging.getLogger("umbel.client")

_requested: set[Kernel] = set()


def start_for_encoding(job: JoinedJob) -> None:
    """For the user's process of the first rank. Further calls do nothing."""
    _start(job, kernels.choose_for_encoding(job.model, job.codec))


def start_for_receiving(job: JoinedJob) -> None:
    """For the wire process. Further calls do nothing."""
    _start(job, kernels.choose_for_receiving(job.model, model_differences=job.model_differences))


def _start(job: JoinedJob, chosen: Sequence[Kernel]) -> None:
    if _requested.issuperset(chosen):
        return
    _requested.update(chosen)
    # The processes' peaks lack their shared memory, and the model's difference, which first arrives in round 2.
    shared = job.query.broadcast.nbytes + job.model.nbytes + job.reply_bytes
    difference = codecs.encoded_length(codecs.INT4, job.model) if job.model_differences else 0
    numba = 2 * kernels.SILO_PROCESS_BYTES
    if shared + difference + kernels.MARGIN * numba > machine.room_above_peaks():
        log.info("the memory limit leaves no room for Numba, so Int4 takes more CPU time")
        return
    cores.use(machine.cores())
    compile_in_background(chosen)
