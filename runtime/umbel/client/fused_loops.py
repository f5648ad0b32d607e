"""Compiles the Numba kernels ("fused loops") that speed up Int4 compression in a client.

Compiling costs CPU time and memory. So it is skipped if the model is too small to save that time again, which
`umbel.sizing.kernels` decides, or if the memory limit leaves no room for Numba. Without the kernels, NumPy does the
same work more slowly.

Callers wait until the first training has ended. By then the peak memory of the user's code is known. That code has also
finished its imports, which could conflict with importing Numba in a background thread.
"""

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
    """Starts compiling the kernels that encode updates, in the user's process of rank 0. Idempotent."""
    _start(job, kernels.choose_for_encoding(job.model, job.codec))


def start_for_receiving(job: JoinedJob) -> None:
    """Starts compiling the kernels that apply a model difference, in the wire process. Idempotent."""
    _start(job, kernels.choose_for_receiving(job.model, model_differences=job.model_differences))


def _start(job: JoinedJob, chosen: Sequence[Kernel]) -> None:
    if _requested.issuperset(chosen):
        return
    _requested.update(chosen)
    # The measured peaks include neither shared memory nor the model difference, which first arrives in round 2.
    shared_bytes = job.query.broadcast.nbytes + job.model.nbytes + job.reply_bytes
    difference_bytes = codecs.encoded_length(codecs.INT4, job.model) if job.model_differences else 0
    numba_bytes = 2 * kernels.SILO_PROCESS_BYTES  # both of the client's processes may import Numba
    if shared_bytes + difference_bytes + kernels.MARGIN * numba_bytes > machine.room_above_peaks():
        log.info("the memory limit is too low for Numba, so Int4 takes more CPU time")
        return
    cores.use(machine.cores())
    compile_in_background(chosen)
