"""An update as words: the silo weighs and rounds it as the server otherwise would, and the server only adds.

The words are those of the algorithm's vectors, then those of the update (both: see `Accumulator.encode`), then whether
the work was partial, its planned steps, whether there was a plan, and the numbers that the strategy sums.
"""

from __future__ import annotations

import hashlib
import math
from collections.abc import Callable, Iterable, Iterator, Mapping
from fractions import Fraction
from typing import TYPE_CHECKING, Any

import numpy as np
import xxhash
from numpy.typing import NDArray

from umbel import algorithms
from umbel.aggregation import checks
from umbel.aggregation.accumulator import BLOCK, REST_BITS, Accumulator
from umbel.aggregation.fixed_point import Words
from umbel.aggregation.query import Query
from umbel.aggregation.round import RoundAggregation
from umbel.aggregation.strategy import RoundStart, Strategy, StrategyError, UpdateFacts, weighted
from umbel.aggregation.value_sum import BITS, positions_of
from umbel.privacy.terms import JobTerms
from umbel.rounds import events as ev
from umbel.rounds.attempt import scale_of_update
from umbel.secure_aggregation import exact
from umbel.secure_aggregation.carries import LimbOrder, LongNumbers
from umbel.secure_aggregation.identity import Objection
from umbel.tensors.layout import Layout
from umbel.wire import umbel_pb2 as pb

if TYPE_CHECKING:
    from umbel.secure_aggregation.model import MaskedModel

COUNTS = 3
MOST_STEPS = 2**48

Frames = Callable[[], Iterable[memoryview]]


class UnfitUpdate(Objection):
    """The server would have refused this update. ``fault``: a name of the protocol's RejectReason."""

    def __init__(self, fault: str) -> None:
        super().__init__(fault)
        self.fault = fault


def layout_digest(algorithm: str, query: Query) -> bytes:
    lines = (f"{t.name} {t.dtype} {'x'.join(map(str, t.shape))} {int(t.buffer)}\n" for t in query.reply.tensors)
    model = (f"{t.name} {t.dtype} {t.offset}\n" for t in query.broadcast.tensors)
    return hashlib.sha256("".join((f"{algorithm}\n", *lines, *model)).encode()).digest()


def start_of(context: pb.SumContext, weights: Mapping[str, int] | None) -> RoundStart:
    """``weights``: spec.strategy.weights."""
    return RoundStart.of(context.round, weighted(context.cohort, weights), context.planned_steps)


def length_of(query: Query, strategy: Strategy, *, fine: bool) -> int:
    """Returns the number of words in a masked update, with the checksum."""
    values = sum(Accumulator.words_in(layout, fine=fine) for layout in _layouts(query))
    return values + COUNTS + exact.LIMBS * len(strategy.summed) + 1


def _layouts(query: Query) -> list[Layout]:
    return ([query.reply_vectors] if query.replies else []) + [query.up]


def has_buffers(query: Query) -> bool:
    """Whether an update has buffers or integers. Without carries, their sum can show each silo's own values."""
    return any(not region.trained for layout in _layouts(query) for region in layout.regions)


def long_numbers(query: Query, strategy: Strategy, *, fine: bool) -> list[LongNumbers]:
    """Returns where an update has numbers of several words."""
    runs = []
    start = 0
    for region in (region for layout in _layouts(query) for region in layout.regions):
        limbs, bits = (1 + fine, REST_BITS) if region.trained else (len(positions_of(region.dtype)), BITS)
        if limbs > 1:
            runs.append(LongNumbers(start, region.count, limbs, bits, LimbOrder.HIGHEST_FIRST))
        start += region.count * limbs
    return [*runs, exact.run_of(start + COUNTS, len(strategy.summed))]


def take_total(model: MaskedModel, total: Words, cohort: Mapping[str, int]) -> ev.Unmasked | None:
    """Gives the unmasked sum to the model. ``cohort``: the survivors with their examples. Returns None if honest silos
    cannot have sent it."""
    signed = total[:-1].view(np.int64)
    names = model.strategy.summed
    split = len(signed) - COUNTS - exact.LIMBS * len(names)
    partial, planned, planning, *limbs = signed[split:].tolist()
    sums = {name: exact.number_of(limbs[n * exact.LIMBS : (n + 1) * exact.LIMBS]) for n, name in enumerate(names)}
    possible = 0 <= partial <= len(cohort) and 0 <= planning <= min(len(cohort), planned)
    if possible and model.take_sum(signed[:split], cohort, sums):
        return ev.Unmasked(partial, planned, planning)
    return None


class UpdateWords:
    """A silo's update as the 64-bit integers that are masked and summed.

    ``frames``: yields the reply from its start at each call. Raises UnfitUpdate.
    """

    def __init__(
        self, terms: JobTerms, query: Query, context: pb.SumContext, silo: str, header: pb.UpdateHeader, frames: Frames
    ) -> None:
        start = start_of(context, terms.weights)
        self._frames = frames
        strategy = _strategy(terms, context)
        largest = terms.rescale_cap if terms.partial_updates == "Rescale" else 1.0
        aggregation = RoundAggregation(query.down, query.up, strategy, max_abs=terms.max_abs, largest_rescale=largest)
        aggregation.open(start)
        assert isinstance(aggregation.accumulator, Accumulator), "the manifest refuses the others"
        self._parts = [(aggregation.accumulator, terms.max_abs)]
        if query.replies:
            vectors = Accumulator(query.reply_vectors)
            vectors.reset(weight_bound=strategy.weight_bound(), trained_bound=context.reply_bound, fine=start.unequal)
            self._parts.insert(0, (vectors, context.reply_bound))
        self.length = length_of(query, strategy, fine=start.unequal)
        self.long_numbers = long_numbers(query, strategy, fine=start.unequal)
        self._digests: list[int] = []
        event = _event(header, self._examine())
        rescale = scale_of_update(terms, event, event.round)
        if rescale is None:
            raise UnfitUpdate("PARTIAL_REFUSED")
        weight = weighted(context.cohort, terms.weights)[silo]
        facts = UpdateFacts(weight, event.steps_done, event.steps_planned, event.norm, event.scalars)
        try:
            self._admission = aggregation.admit(facts, rescale).admission
        except StrategyError:
            raise UnfitUpdate("STRATEGY_REFUSED") from None
        self._scale = self._admission.scale * rescale
        sums = (exact.limbs_of(Fraction(self._admission.sums[name])) for name in strategy.summed)
        counts = (event.partial, min(event.steps_planned, MOST_STEPS), event.steps_planned > 0)
        self._tail = [*counts, *(limb for limbs in sums for limb in limbs)]

    def _examine(self) -> float:
        """Returns the update's norm."""
        reader = _Reader(self._frames())
        squares = 0.0
        for accumulator, limit in self._parts:
            squares = 0.0
            for index, values in reader.blocks(accumulator.layout):
                square, fault = checks.examine_block(values, accumulator.layout.regions[index], limit)
                if fault:
                    raise UnfitUpdate(fault)
                squares += square
                self._digests.append(xxhash.xxh3_64_intdigest(values.view(np.uint8).data))
        return math.sqrt(squares)

    def blocks(self) -> Iterator[Words]:
        """Yields the same words at each call, or raises Objection: other values under the same mask would reveal their
        difference. Each block is valid until the next one is requested."""
        reader = _Reader(self._frames())
        digests = iter(self._digests)
        for accumulator, _ in self._parts:
            scale = self._scale if accumulator is self._parts[-1][0] else 1.0
            for index, values in reader.blocks(accumulator.layout):
                if xxhash.xxh3_64_intdigest(values.view(np.uint8).data) != next(digests):
                    raise Objection("the update has changed since it was first sent")
                for words in accumulator.encode(index, values, self._admission.weight, scale):
                    yield words.view(np.uint64)
        yield np.array(self._tail, np.int64).view(np.uint64)


def _strategy(terms: JobTerms, context: pb.SumContext) -> Strategy:
    """A class of the user's weighs updates as FedAvg does, or the server has refused it."""
    if terms.strategy not in algorithms.BUILT_IN:
        return algorithms.create("FedAvg", {}, terms.weighting)
    strategy = algorithms.create(terms.strategy, terms.parameters, terms.weighting)
    if strategy.summed:
        strategy.restore({name: np.array(number) for name, number in context.state.items()})
    return strategy


def _event(header: pb.UpdateHeader, norm: float) -> ev.UpdateArrived:
    steps = (header.steps_done, header.steps_planned, header.gradients)
    return ev.UpdateArrived("", 0, 0, 0, *steps, norm, dict(header.scalars), header.cut_short)


class _Reader:
    """A reader that cuts frames into the blocks in which the server reads an unmasked update."""

    def __init__(self, frames: Iterable[memoryview]) -> None:
        self._frames = iter(frames)
        self._rest: NDArray[np.uint8] = np.zeros(0, np.uint8)
        self._joined = np.empty(BLOCK, np.uint64).view(np.uint8)

    def blocks(self, layout: Layout) -> Iterator[tuple[int, NDArray[Any]]]:
        """Yields the index of a region, and at most `BLOCK` of its values."""
        for index, region in enumerate(layout.regions):
            size = np.dtype(region.dtype).itemsize
            for start in range(0, region.count, BLOCK):
                yield index, self._read(size * min(BLOCK, region.count - start)).view(region.dtype)

    def _read(self, length: int) -> NDArray[np.uint8]:
        filled = 0
        while filled < length:
            if not len(self._rest):
                self._rest = np.frombuffer(next(self._frames), np.uint8)
            piece = self._rest[: length - filled]
            self._rest = self._rest[length - filled :]
            if len(piece) == length:
                return piece
            self._joined[filled : filled + len(piece)] = piece
            filled += len(piece)
        return self._joined[:length]
