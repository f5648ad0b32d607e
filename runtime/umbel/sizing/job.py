"""`job_needs`: the memory, disk space and transfers of a training job."""

import math
from dataclasses import dataclass

from umbel.aggregation.query import trained
from umbel.aggregation.single_updates import SingleUpdateStrategy
from umbel.algorithms import BUILT_IN, create, query_of, strategy_of
from umbel.algorithms.algorithm import Algorithm
from umbel.algorithms.stateful import Stateful
from umbel.core.global_model import master_dtype
from umbel.job import FederatedJob
from umbel.manifest.fields.kubernetes import SERVER_MEMORY, Resources
from umbel.manifest.fields.quantity import parse
from umbel.secure_aggregation.update_words import count_words
from umbel.sizing import buffers, kernels
from umbel.sizing.need import MIB, Need
from umbel.sizing.round_time import RoundWork
from umbel.sizing.silo import ADAMW_COPIES, TRAINER_COPIES, SiloNeeds, silo_needs, state_bytes
from umbel.sizing.spare_memory import Demand, SpareMemory, divide_spare_memory
from umbel.tensors import codecs
from umbel.tensors.layout import FRAME_BYTES, HALVES, Layout

IDLE_BYTES = 90 * MIB  # the server without a model
NETWORK_BYTES = 70 * MIB  # its buffers in each direction, and what the allocator keeps of them
PROCESS_BYTES = 200 * MIB  # what the server needs beside the process of `initial`
SPOOLING_BYTES = 28 * MIB  # of these, for each silo of a server with the spool
TRACKER_BYTES = 256 * MIB  # left free for a tracker's library and its storage drivers; MLflow's import takes 84 MiB
RANKS = "umbel.dev/tasks"  # among a silo's resources
DEVICE_BYTES = 44 * 1024  # for each connected device of a pool
# Bytes for each value; see `Accumulator` and `ValueSum`.
WEIGHT_SUM_BYTES = 8
BUFFER_SUM_BYTES = 34
PAIR_BYTES = 16  # Krum holds the distances between all updates in float64, and a sorted copy
CHECKPOINTS = 3  # two are kept, and the older one is removed after the next one has been written


@dataclass(frozen=True, slots=True)
class Transfers:
    """The transfers of one round.

    Attributes:
        down: The bytes that a silo downloads to train.
        exact: The bytes of the uncompressed model, which a silo downloads for the last evaluation.
        up: The bytes that a silo uploads.
        at_once: How many uploads the server receives at a time.
        updates: How many uploads the round needs.
        usual_at_once: What ``at_once`` is for a server without a memory limit of its own.
        limit_for_all: See `SpareMemory`.
        first_extra: What a silo downloads beyond ``down`` in round 1, where it has no model to add a difference to.
    """

    down: int
    exact: int
    up: int
    at_once: int
    updates: int
    usual_at_once: int = 0
    limit_for_all: int = 0
    first_extra: int = 0

    def seconds(self, link: float) -> float:
        """Returns the time that they take if each silo's link carries ``link`` bytes per second, and the server's link
        is as fast as all of theirs together."""
        return (self.down + math.ceil(self.updates / self.at_once) * self.up) / link


@dataclass(frozen=True, slots=True)
class JobNeeds:
    """Everything that a training job needs because of its model's size."""

    server_memory: Need
    server_volume: Need
    silo: SiloNeeds
    transfers: Transfers
    work: RoundWork
    trainer_checkpoint: int  # the bytes of one checkpoint of a script's trainer, with AdamW


def job_needs(job: FederatedJob, layout: Layout, ranks: int = 0, *, checkpointed_frozen: int = 0) -> JobNeeds:
    """Estimates the resource needs of a resolved job, under the manifest's memory limit.

    A custom strategy class is not imported, and counts as FedAvg. Its own state is not included.

    Args:
        layout: The shared model's layout.
        ranks: The number of ranks per silo. Defaults to the most that the manifest requests.
        checkpointed_frozen: The bytes of the frozen weights that the layout lacks, but a trainer saves.
    """
    sizes = _ArraySizes(job.over(), layout)
    silo = silo_needs(
        sizes.query,
        client_side_logic=isinstance(sizes.strategy, Algorithm),
        codec=sizes.update_codec,
        model_differences=sizes.by_differences,
        ranks=ranks or most_ranks(job),
        script=bool(job.spec.app.script),
    )
    demand = sizes.demand()
    spare = divide_spare_memory(demand, server_limit(job), is_own=True)
    # Outside a pod, a server may have room for Numba although the manifest's limit has none.
    optional = spare.transfer_bytes + kernels.SERVER_BYTES * bool(demand.kernels)
    memory = Need(sizes.server_memory().least, demand.required + optional, optional)
    work = sizes.round_work(server_fuses=bool(demand.kernels), silo_fuses=bool(silo.memory.optional))
    trainer_checkpoint = TRAINER_COPIES * sizes.model + checkpointed_frozen
    return JobNeeds(memory, sizes.server_volume(), silo, sizes.transfers(spare), work, trainer_checkpoint)


def server_demand(job: FederatedJob, layout: Layout) -> Demand:
    """Returns what the server of a resolved job needs, and what it could use beyond that."""
    return _ArraySizes(job.over(), layout).demand()


def server_limit(job: FederatedJob) -> int:
    """Returns the memory limit of the server's pod."""
    return memory_limit(job.spec.server.resources, SERVER_MEMORY)


def memory_limit(resources: Resources, default: str) -> int:
    """Returns the memory limit in bytes. Without an explicit limit, it is the larger of the default and the request."""
    limit = resources.limits.get("memory")
    return int(parse(limit) if limit else max(parse(default), parse(resources.requests.get("memory", 0))))


def most_ranks(job: FederatedJob) -> int:
    spec = job.spec
    resources = [silo.resources for silo in spec.silos]
    if spec.silo_selector and spec.silo_selector.resources:
        resources.append(spec.silo_selector.resources)
    return max(map(ranks_in, resources), default=1)


def ranks_in(resources: Resources) -> int:
    return max(1, int(parse({**resources.requests, **resources.limits}.get(RANKS, 1))))


class _ArraySizes:
    """The bytes of the arrays that a job's server holds."""

    def __init__(self, job: FederatedJob, layout: Layout) -> None:
        spec = job.spec
        strategy = strategy_of(job) if spec.strategy.name in BUILT_IN else create("FedAvg", {})
        query = query_of(strategy, layout)
        self.spec = spec
        self.strategy = strategy
        self.query = query
        self.updates = spec.rounds.updates or len(spec.silos) or spec.privacy.min_cohort
        self.members = spec.pool.waiting if spec.pool else max(len(spec.silos), self.updates)
        self.spools = spec.server.spool == "Encrypted"
        self.update_codec = codecs.named(spec.compression.updates)
        self.model_codec = model_codec = codecs.named(spec.compression.model)
        self.model = query.broadcast.nbytes
        self.encoded_model = codecs.encoded_length(model_codec, query.broadcast) if model_codec else 0
        self.masked = 8 * count_words(query, strategy, fine=False) if spec.privacy.secure_aggregation else 0
        self.update = self.masked or query.reply.nbytes
        self.sent = self.masked or codecs.encoded_length(self.update_codec, query.reply)
        self.by_differences = model_codec == codecs.INT4
        mastered = [region for region in trained(query.down) if region.dtype in HALVES or self.by_differences]
        self.masters = sum(master_dtype(region.dtype).itemsize * region.count for region in mastered)
        # SCAFFOLD keeps the sum and the mean of the vector that it broadcasts.
        self.state_vectors = len(strategy.initial()) if isinstance(strategy, Stateful) else 2 * len(query.broadcasts)
        self.state = 8 * query.size * self.state_vectors
        self.checkpoint = query.down.nbytes + self.masters + self.state

    def transfers(self, spare: SpareMemory) -> Transfers:
        usual_at_once = self._uploads_at_once(self.spec.server.upload_bytes)
        at_once = self._uploads_at_once(spare.upload_bytes) if spare.upload_bytes else usual_at_once
        down = self.encoded_model or self.model
        first_extra = max(0, self.model - down) if self.by_differences else 0
        return Transfers(
            down=down,
            exact=self.model,
            up=self.sent,
            at_once=at_once,
            updates=self.updates,
            usual_at_once=usual_at_once,
            limit_for_all=spare.limit_for_all,
            first_extra=first_extra,
        )

    def _uploads_at_once(self, upload_bytes: int | None) -> int:
        if self.spools:
            return self.members
        return buffers.uploads_at_once(self.update, self.sent, self.members, upload_bytes)

    def demand(self) -> Demand:
        spec = self.spec
        query = self.query
        uploaders = min(self.members, math.ceil(self.updates * (spec.rounds.over_selection or 2)))
        # What a strategy class of the user's keeps is unknown, so it is unknown what memory is spare.
        may_use_spare = spec.strategy.name in BUILT_IN and spec.rounds.total > 0
        may_grow = may_use_spare and spec.server.upload_bytes is None
        # Finer sums double the accumulators. With masks, they double the masked sum and its two buffers too.
        finer_sums = WEIGHT_SUM_BYTES * query.size * (1 + len(query.replies)) + 3 * self.masked
        chosen = kernels.choose_for_server(query.down, self.update_codec, self.model_codec, spec.strategy.name)
        return Demand(
            required=self.server_memory().peak,
            unforeseen=(0 if self.spools else finer_sums) + (TRACKER_BYTES if spec.tracking else 0),
            kernels=tuple(chosen) if may_use_spare else (),
            members=self.members,
            uploaders=(uploaders if spec.pool else self.members) if may_grow else 0,
            update=0 if self.spools else self.update,
            sent=self.sent,
        )

    def round_work(self, *, server_fuses: bool, silo_fuses: bool) -> RoundWork:
        query = self.query
        state = state_bytes(query, client_side_logic=isinstance(self.strategy, Algorithm), codec=self.update_codec)
        return RoundWork(
            weights=query.size,
            updates=self.updates,
            update_codec=self.spec.compression.updates,
            model_codec=self.spec.compression.model,
            state_vectors=self.state_vectors,
            masks=self.members if self.masked else 0,
            server_writes=self.checkpoint + (self.updates * self.update if self.spools else 0),
            silo_writes=state + (ADAMW_COPIES * query.down.nbytes if self.spec.app.script else 0),
            server_fuses=server_fuses,
            silo_fuses=silo_fuses,
        )

    def server_memory(self) -> Need:
        devices = DEVICE_BYTES * self.members if self.spec.pool else 0
        network = sum(min(NETWORK_BYTES, 2 * self.members * size) for size in (self.model, self.sent))
        process = IDLE_BYTES + network + devices
        if self.spools:
            buffered = min(network, SPOOLING_BYTES * self.members)
            return Need(0, IDLE_BYTES + buffered + min(FRAME_BYTES, self.update) * self.members)
        frames = self.encoded_model + (self.model if self.model < buffers.LARGE_BYTES else 0)
        served = self.model + self.masters + frames + self.by_differences * self.encoded_model
        if not self.spec.rounds.total:
            return Need(served, process + served + self.model)
        sums = self._sums()
        held = served + self.state + self.masked
        uploads = min(self.members * self.update, buffers.budget(self.update, self.spec.server.upload_bytes))
        peak = process + held + sums.peak + uploads + self._temporary()
        return Need(held + sums.least + self.update, peak)

    def _sums(self) -> Need:
        if isinstance(self.strategy, SingleUpdateStrategy):
            distances = PAIR_BYTES * self.updates**2 if "faulty" in self.spec.strategy.parameters else 0
            return Need((self.spec.rounds.quorum or 1) * self.update, self.updates * self.update + distances)
        query = self.query
        others = sum(region.count for region in query.up.regions if not region.trained)
        size = WEIGHT_SUM_BYTES * query.size * (1 + len(query.replies)) + BUFFER_SUM_BYTES * others
        return Need(size if self.spec.strategy.name in BUILT_IN else 0, size)

    def _temporary(self) -> int:
        """Returns the bytes of an algorithm's float64 vectors, and of the models on which slow silos still train."""
        vectors = 5 + 2 * len(self.query.replies) if isinstance(self.strategy, Algorithm) else 0
        return 8 * self.query.size * vectors + self._earlier_models()

    def _earlier_models(self) -> int:
        rounds = self.spec.rounds
        return math.ceil(rounds.over_selection or 2) * self.model if rounds.mode == "Buffered" else 0

    def server_volume(self) -> Need:
        spec = self.spec
        model = self.query.down.nbytes
        checkpoint = self.checkpoint
        best = model if spec.model.keep else 0
        # The initial checkpoint has no strategy's state yet.
        checkpoints = min(CHECKPOINTS, spec.rounds.total + 1) * checkpoint
        if spec.rounds.total < 3:
            checkpoints -= self.state
        least = checkpoints
        peak = MIB + checkpoints + best
        if self.spools:
            mapped = checkpoint + (1 + self.by_differences) * self.encoded_model
            # The round's updates are kept decoded, and removed before its checkpoint is written.
            least += mapped
            if spec.rounds.total:
                least += max(0, (spec.rounds.quorum or 1) * self.update - checkpoint)
            peak += mapped + self.members * self.update
        return Need(least, peak)
