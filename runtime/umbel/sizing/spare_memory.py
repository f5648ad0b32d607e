"""Divides the memory between a server's need and its limit among what makes a round faster.

Numba comes first, then buffers for more uploads at a time, and last the flow-control windows.
"""

import math
from dataclasses import dataclass

from umbel.fused.compiler import Kernel
from umbel.sizing import buffers, kernels
from umbel.sizing.need import HEADROOM
from umbel.tensors.layout import FRAME_BYTES
from umbel.wire import frames

NETWORK_COPIES = 2  # of the bytes in flight: the transport's, and what the allocator keeps of them


@dataclass(frozen=True, slots=True)
class Demand:
    """What a job's server needs, and what it could use beyond that.

    Attributes:
        required: Its estimated peak, in bytes.
        unforeseen: The bytes that trackers, and a round with very unequal weights, may take in addition.
        kernels: The fused loops that would repay their compilation.
        members: The silos, or the devices that may be connected.
        uploaders: How many of them may upload at the same time; 0 if buffers and windows must not grow.
        update: The bytes of a decoded update; 0 if updates need no buffer.
        sent: The bytes of an update on the network.
    """

    required: int
    unforeseen: int
    kernels: tuple[Kernel, ...]
    members: int
    uploaders: int
    update: int
    sent: int


@dataclass(frozen=True, slots=True)
class SpareMemory:
    """How a server uses the memory beyond its need.

    Attributes:
        kernels: The fused loops to compile.
        upload_bytes: The memory for incoming updates; None for the job's own setting, or its default.
        window: The bytes that may be on their way from one member.
        transfer_bytes: The most that larger buffers and windows add to its memory.
        limit_for_all: The lowest limit at which it receives all updates at a time; 0 if no limit changes that.
    """

    kernels: tuple[Kernel, ...]
    upload_bytes: int | None
    window: int
    transfer_bytes: int
    limit_for_all: int


def divide_spare_memory(demand: Demand, limit: float, *, is_own: bool) -> SpareMemory:
    """Allocates the server's spare memory to compiled kernels, upload buffers and flow-control windows.

    For example, eight silos with 100 MB need 0.7 GiB. With the margin, the finer sums and Numba, 1.2 GiB are reserved.
    Under a limit of 4 GiB, six more buffers take 0.6 GiB, and the windows grow from 4 to 16 MiB.

    Args:
        is_own: Whether ``limit`` applies to the server alone. Otherwise it is the memory of a shared machine, and only
            Numba gets its small share.
    """
    has_room_for_numba = demand.required + kernels.MARGIN * kernels.SERVER_BYTES <= limit
    chosen = demand.kernels if has_room_for_numba else ()
    reserved = math.ceil(HEADROOM * demand.required) + demand.unforeseen + kernels.SERVER_BYTES * bool(demand.kernels)
    room = int(max(0, limit - reserved)) if is_own else 0

    # Encoded updates wait in small buffers. Two whole ones let the server decode one update while it adds another.
    usual_buffers = buffers.budget(demand.update, None)
    all_buffers = min(demand.uploaders * demand.update, 2 * demand.update + demand.uploaders * demand.sent)
    more_buffers = max(0, all_buffers - usual_buffers)
    # Each running upload also holds the frame that it copies, and the one that is arriving.
    frames_bytes = demand.uploaders * NETWORK_COPIES * min(FRAME_BYTES, demand.sent) if more_buffers else 0
    wanted = more_buffers + frames_bytes
    for_uploads = min(room, wanted)
    upload_bytes = usual_buffers + more_buffers * for_uploads // wanted if for_uploads else None

    # A window is set for every member, and is of no use beyond the length of an update.
    usual_window = frames.window(demand.members)
    more_window = max(0, min(frames.WINDOW_BYTES, demand.sent) - usual_window) if demand.uploaders else 0
    more_window = min(more_window, (room - for_uploads) // (NETWORK_COPIES * demand.members))
    for_windows = NETWORK_COPIES * demand.members * more_window

    limit_for_all = reserved + wanted if wanted else 0
    return SpareMemory(chosen, upload_bytes, usual_window + more_window, for_uploads + for_windows, limit_for_all)
