"""The global model of a server with ``spec.server.spool``; see `umbel.server.spool`."""

from collections.abc import Collection, Mapping, Sequence
from typing import Any

from numpy.typing import NDArray

from umbel.aggregation.accumulator import Accumulator
from umbel.aggregation.query import Bytes, Query
from umbel.aggregation.round_aggregation import RoundResult
from umbel.aggregation.spooled_sum import SpooledSum, SpooledUpdate, SpoolError
from umbel.algorithms.stateful import Stateful
from umbel.core.global_model import MASTER, Accepted, GlobalModel, add_finitely, master_dtype
from umbel.job import FederatedJob
from umbel.tensors.layout import FLOATS, Allocate, Array, Layout


class SpooledModel(GlobalModel):
    """A global model that gets spooled updates, and keeps nothing of the model's size in its own memory.

    ``allocate`` provides the masters and the arrays of a built-in strategy. It is called only by the
    constructor, so a checkpoint can be restored on a full disk. The other arguments are those of `GlobalModel`, but
    ``arrays`` are copied, and may be read-only.
    """

    def __init__(
        self,
        job: FederatedJob,
        down: Layout,
        model: Bytes,
        arrays: Mapping[str, Array],
        allocate: Allocate,
        *,
        simulated: bool = False,
    ) -> None:
        self._allocate = allocate
        super().__init__(job, down, model, arrays, simulated=simulated)

    def _new_sum(self) -> Accumulator:
        return SpooledSum(self.query.up)

    def _new_bytes(self, length: int) -> Bytes:
        return self._allocate(length)

    def _make_master(self, dtype: str, values: Array) -> NDArray[Any]:
        master = self._masters.get(dtype)
        if master is None:
            master = self._allocate(master_dtype(dtype).itemsize * len(values)).view(master_dtype(dtype))
        master[:] = values
        return master

    def restore(self, model: Bytes, arrays: Mapping[str, Array]) -> None:
        strategy = self.strategy
        on_disk = strategy.reserve(self.query.size, self._allocate) if isinstance(strategy, Stateful) else ()
        # A strategy of the user's may keep and change what it gets.
        copies = {
            name: array.copy() for name, array in arrays.items() if not (name in on_disk or name.startswith(MASTER))
        }
        super().restore(model, {**arrays, **copies})

    def add(self, accepted: Sequence[Accepted]) -> None:
        for arrival, admitted in accepted:
            update = arrival.spooled
            assert update is not None, "this server spools every update"
            if not arrival.buffer_values:
                update = _WithBufferValues(update, self.query, self.model)
            self.aggregation.keep(update, admitted)

    def advance(self, population: int, in_use: Collection[int]) -> RoundResult:
        try:
            return super().advance(population, ())  # in synchronous mode, no update on an earlier model counts
        except SpoolError:
            return RoundResult(
                finite=False, members=self.aggregation.accumulator.members, examples=0, update_norm=0.0, readable=False
            )
        finally:
            self.discard()


class _WithBufferValues:
    """The `SpooledUpdate` of a client whose floating-point buffers are differences and are read as values.

    Each read lies within one region, and comes before that block of the model changes.
    """

    def __init__(self, update: SpooledUpdate, query: Query, model: Bytes) -> None:
        self._update = update
        self._position = 0
        received = {part.dtype: part.of(model) for part in query.down.regions if part.buffer and part.dtype in FLOATS}
        self._buffers = [
            (part, received[part.dtype]) for part in query.up.regions if part.buffer and part.dtype in FLOATS
        ]

    def rewind(self) -> None:
        self._update.rewind()
        self._position = 0

    def read_into(self, buffer: Bytes) -> None:
        self._update.read_into(buffer)
        for region, received in self._buffers:
            if region.start <= self._position < region.stop:
                values = buffer.view(region.dtype)
                first = (self._position - region.start) // received.itemsize
                add_finitely(values, received[first : first + len(values)])
        self._position += len(buffer)

    def erase(self) -> None:
        self._update.erase()
