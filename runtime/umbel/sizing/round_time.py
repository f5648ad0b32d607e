"""Estimates what a round takes beside its training: links, codecs, the server's arithmetic, and writes to disk."""

from dataclasses import dataclass
from typing import NamedTuple

DISK_BYTES_PER_SECOND = 200e6  # of a usual network volume


class Cost(NamedTuple):
    """The CPU seconds of a step for a billion weights, on one core of a 2 GHz Xeon, without and with fused loops."""

    numpy: float
    fused: float | None = None


FREE = Cost(0)
# By the values of spec.compression. A silo's encoding includes the residual of Int4 and TopK, and zstd after Int8.
ENCODE_UPDATE = {"BFloat16": Cost(4), "Int8": Cost(26), "TopK": Cost(200), "Int4": Cost(27, 3)}
DECODE_UPDATE = {"BFloat16": Cost(3), "Int8": Cost(6), "TopK": Cost(5), "Int4": Cost(5, 1)}
ENCODE_MODEL = {"BFloat16": Cost(4), "Int8": Cost(22), "Int4": Cost(22, 3)}
DECODE_MODEL = {"BFloat16": Cost(3), "Int8": Cost(4), "Int4": Cost(8, 1)}
CHECK_AND_ADD = Cost(4.3, 2.7)  # for each update
NEXT_MODEL = Cost(7, 4)
STRATEGY_VECTOR = Cost(5)  # for each array of the strategy's state, such as momentum
MASK = Cost(4)  # a silo adds one for each silo, and the server removes as many


@dataclass(frozen=True, slots=True)
class RoundWork:
    """The work of a round that depends on the model's size.

    Attributes:
        weights: The number of trained weights.
        updates: How many updates the server adds.
        update_codec, model_codec: As in spec.compression.
        state_vectors: The arrays of the strategy's state.
        masks: For each update; 0 without secure aggregation.
        server_writes, silo_writes: The bytes that each syncs to its volume.
        server_fuses, silo_fuses: Whether each uses the fused loops if it has Numba.
    """

    weights: int
    updates: int
    update_codec: str
    model_codec: str
    state_vectors: int
    masks: int
    server_writes: int
    silo_writes: int
    server_fuses: bool
    silo_fuses: bool


class RoundTime(NamedTuple):
    """The seconds of a round beside its training. These steps follow each other, so they add up."""

    links: float
    silo_codecs: float
    silo_disk: float
    server_arithmetic: float
    server_disk: float


def estimate_round_time(work: RoundWork, links: float, upload: float, *, has_numba: bool) -> RoundTime:
    """Estimates a round's overhead in seconds, by component.

    Args:
        links: The seconds that all transfers take.
        upload: The seconds that one update's upload takes. A silo writes its state during that time.
    """

    def seconds(cost: Cost, fuses: bool) -> float:
        per_billion = cost.fused if has_numba and fuses and cost.fused is not None else cost.numpy
        return per_billion * work.weights / 1e9

    in_silo = [(1, DECODE_MODEL.get(work.model_codec, FREE)), (1, ENCODE_UPDATE.get(work.update_codec, FREE))]
    in_server = [
        (work.updates, DECODE_UPDATE.get(work.update_codec, FREE)),
        (work.updates, CHECK_AND_ADD),
        (1, NEXT_MODEL),
        (work.state_vectors, STRATEGY_VECTOR),
        (1, ENCODE_MODEL.get(work.model_codec, FREE)),
    ]
    masks = work.masks * seconds(MASK, fuses=False)
    return RoundTime(
        links=links,
        silo_codecs=masks + sum(times * seconds(cost, work.silo_fuses) for times, cost in in_silo),
        silo_disk=max(0.0, work.silo_writes / DISK_BYTES_PER_SECOND - upload),
        server_arithmetic=masks + sum(times * seconds(cost, work.server_fuses) for times, cost in in_server),
        server_disk=work.server_writes / DISK_BYTES_PER_SECOND,
    )
