"""What Umbel needs in a silo. The user's module, its optimizer and its data come on top.

A client knows only what the server's Welcome says, and does not import the manifest's classes. So this part takes the
layouts, and `umbel.sizing.job` calls it too.
"""

from pathlib import Path
from typing import NamedTuple

from umbel.aggregation.query import Query
from umbel.errors import UmbelError
from umbel.sizing import kernels, machine
from umbel.sizing.need import MIB, Need
from umbel.tensors import codecs

WIRE_BYTES = 45 * MIB  # the process that talks to the server
NETWORK_BYTES = 60 * MIB  # its buffers, for a large model
RANK_BYTES = 35 * MIB  # the user's process, without the user's code
SCRIPT_BYTES = 15 * MIB  # what Umbel imports and buffers in a script's process
STORED_STATES = 4  # two committed ones, the pending one, and that of the best model
ADAMW_COPIES = 2  # of the model, in a script's checkpoint
TRAINER_COPIES = ADAMW_COPIES + 1  # a trainer also saves the weights
# Client-side logic and TopK compute with whole float64 vectors. These are measured bytes for each trained weight.
ALGORITHM_BYTES = 64
TOPK_BYTES = 64

MEMORY_SETTING = "spec.silos[].resources.limits.memory (without what your training needs)"
VOLUME_SETTING = "state.size in the site file"


class SiloNeeds(NamedTuple):
    """The memory of a silo's processes, and the space in its state folder."""

    memory: Need
    volume: Need


class SiloTooSmall(UmbelError):
    """The error that a job cannot fit into this silo. ``advised`` has the quantity to set, by `SiloNeeds` field."""

    def __init__(self, message: str, advised: dict[str, str]) -> None:
        super().__init__(message)
        self.advised = advised


def silo_needs(
    query: Query,
    *,
    client_side_logic: bool,
    codec: str,
    model_differences: bool = False,
    ranks: int = 1,
    script: bool = False,
) -> SiloNeeds:
    """Estimates the memory and disk space that Umbel itself needs in a silo.

    Args:
        codec: The update codec.
        ranks: The number of ranks. A client's additional ranks come from ``parallel``, and get no copies.
    """
    model = query.down.nbytes
    sparse = codec == codecs.TOPK
    shared = query.broadcast.nbytes + model + (query.reply.nbytes if client_side_logic or sparse else 0)
    computing = query.size * (ALGORITHM_BYTES * client_side_logic + TOPK_BYTES * sparse)
    state = state_bytes(query, client_side_logic=client_side_logic, codec=codec)
    if codec == codecs.INT4:  # the residual and the encoded update
        computing = state + codecs.encoded_length(codec, query.up)
    if model_differences:
        computing += codecs.encoded_length(codecs.INT4, query.broadcast)
    if codec in (codecs.INT8, codecs.INT8_TENSORS):  # it is compressed before it is sent
        computing += codecs.encoded_length(codec, query.reply)
    processes = WIRE_BYTES + min(NETWORK_BYTES, 8 * model) + ranks * RANK_BYTES
    if script:
        largest = max(tensor.nbytes for tensor in query.down.tensors)  # on its way from or to a GPU
        follower = shared + computing + 4 * state if client_side_logic or sparse else model
        processes += ranks * (SCRIPT_BYTES + largest) + (ranks - 1) * follower
    results = 4 * model if client_side_logic else model  # with the copies of a personal model
    encoding = kernels.choose_for_encoding(query.down, codec)
    receiving = kernels.choose_for_receiving(query.down, model_differences=model_differences)
    numba = kernels.SILO_PROCESS_BYTES * (bool(encoding) + bool(receiving))
    return SiloNeeds(
        memory=Need(shared, processes + shared + computing + numba, optional=numba),
        volume=Need(model, MIB + results + STORED_STATES * state),
    )


def state_bytes(query: Query, *, client_side_logic: bool, codec: str) -> int:
    """Returns the most that Umbel itself stores with each update: a codec's residual, and an algorithm's vectors."""
    if codec == codecs.INT4:
        return 2 * query.size
    vectors = 2 * client_side_logic + 2 * (codec == codecs.TOPK)  # APFL keeps two
    return query.size * query.dtype.itemsize * vectors


def with_checkpoints(volume: Need, nbytes: int) -> Need:
    """Adds the checkpoints of a script, each of ``nbytes``."""
    return Need(volume.least, volume.peak + STORED_STATES * nbytes)


def check_silo(needs: SiloNeeds, state: Path) -> str:
    """Compares the needs with this machine. Returns a warning if the job may not fit, or else "".

    Raises SiloTooSmall if it cannot fit.
    """
    if needs.volume.least < machine.SMALL_MODEL_BYTES:
        return ""
    memory = machine.memory_with_swap()
    space = machine.disk_space(state)
    found = {
        "memory": needs.memory.shortfall(MEMORY_SETTING, memory),
        "volume": needs.volume.shortfall(f"{VOLUME_SETTING} (the space in {state})", space),
    }
    message = ". ".join(filter(None, found.values()))
    if needs.memory.least > memory or needs.volume.least > space:
        raise SiloTooSmall(message, {name: need.advised for name, need in needs._asdict().items() if found[name]})
    return message
