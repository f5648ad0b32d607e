"""Encodes an update as 64-bit words. The silo checks, weights and rounds it as the server otherwise would, so that the
server only adds. The vector has, in this order:

    the algorithm's vectors   if it has any, such as SCAFFOLD's control variate; see `Accumulator.encode`
    the update                encoded in the same way
    three counts              1 if the work was partial, the planned steps, and 1 if these were known
    the strategy's sums       an exact number for each name in `Strategy.summed`

In a ``fine`` round the silos' weights are very unequal, and each trained value has a second word for more precision.
"""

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
from umbel.aggregation.accumulator import BLOCK, RESIDUAL_BITS, Accumulator
from umbel.aggregation.fixed_point import Words
from umbel.aggregation.query import Query
from umbel.aggregation.round_aggregation import RoundAggregation
from umbel.aggregation.strategy import RoundStart, Strategy, StrategyError, UpdateFacts, weighted
from umbel.aggregation.value_sum import DIGIT_BITS, digit_positions
from umbel.privacy.terms import JobTerms
from umbel.rounds import events as ev
from umbel.rounds.attempt import scale_of_update
from umbel.secure_aggregation import exact
from umbel.secure_aggregation.carries import LimbOrder, LongNumbers
from umbel.secure_aggregation.identity import Objection
from umbel.tensors.layout import Layout
from umbel.wire import umbel_pb2 as pb

if TYPE_CHECKING:
    from umbel.secure_aggregation.masked_model import MaskedModel

COUNTS = 3  # the words between the update and the strategy's sums
MAX_PLANNED_STEPS = 2**48  # so that their sum cannot overflow

Frames = Callable[[], Iterable[memoryview]]


class UnfitUpdate(Objection):
    """The server would have refused this update.

    Attributes:
        fault: A name of the protocol's RejectReason.
    """

    def __init__(self, fault: str) -> None:
        super().__init__(fault)
        self.fault = fault


def layout_digest(algorithm: str, query: Query) -> bytes:
    """Returns the digest by which the silos make sure that all get and send the same tensors."""
    reply = (f"{t.name} {t.dtype} {'x'.join(map(str, t.shape))} {int(t.buffer)}\n" for t in query.reply.tensors)
    broadcast = (f"{t.name} {t.dtype} {t.offset}\n" for t in query.broadcast.tensors)
    return hashlib.sha256("".join((f"{algorithm}\n", *reply, *broadcast)).encode()).digest()


def make_round_start(context: pb.SumContext, weights: Mapping[str, int] | None) -> RoundStart:
    """Returns the same `RoundStart` as the server's strategy has.

    Args:
        weights: The job's spec.strategy.weights.
    """
    return RoundStart.of(context.round, weighted(context.cohort, weights), context.planned_steps)


def count_words(query: Query, strategy: Strategy, *, fine: bool) -> int:
    """Returns the number of words in a masked update, with the checksum."""
    values = sum(Accumulator.count_words(layout, fine=fine) for layout in _layouts(query))
    return values + COUNTS + exact.LIMBS * len(strategy.summed) + 1


def _layouts(query: Query) -> list[Layout]:
    return ([query.reply_vectors] if query.replies else []) + [query.up]


def locate_long_numbers(query: Query, strategy: Strategy, *, fine: bool) -> list[LongNumbers]:
    """Returns where an update has numbers of several words."""
    runs = []
    start = 0
    for layout in _layouts(query):
        for region in layout.regions:
            if region.trained:
                limbs = 2 if fine else 1
                bits = RESIDUAL_BITS
            else:
                limbs = len(digit_positions(region.dtype))
                bits = DIGIT_BITS
            if limbs > 1:
                runs.append(LongNumbers(start, region.count, limbs, bits, LimbOrder.HIGHEST_FIRST))
            start += region.count * limbs
    return [*runs, exact.describe_run(start + COUNTS, len(strategy.summed))]


def load_unmasked_sum(model: MaskedModel, total: Words, cohort: Mapping[str, int]) -> ev.Unmasked | None:
    """Loads the unmasked sum into the model. Returns None if honest silos cannot have sent this sum.

    Args:
        cohort: The survivors, with their numbers of examples.
    """
    words = total[:-1].view(np.int64)  # without the checksum
    names = model.strategy.summed
    counts_start = len(words) - COUNTS - exact.LIMBS * len(names)
    partial_updates, planned_steps, silos_with_plan, *limbs = words[counts_start:].tolist()
    sums = {name: exact.from_limbs(limbs[n * exact.LIMBS : (n + 1) * exact.LIMBS]) for n, name in enumerate(names)}
    is_plausible = 0 <= partial_updates <= len(cohort) and 0 <= silos_with_plan <= min(len(cohort), planned_steps)
    if is_plausible and model.load_sum(words[:counts_start], cohort, sums):
        return ev.Unmasked(partial_updates, planned_steps, silos_with_plan)
    return None


class UpdateWords:
    """A silo's update as the 64-bit integers that are masked and summed.

    Args:
        frames: Yields the reply, from its start at each call.

    Raises:
        UnfitUpdate: The server would have refused this update.
    """

    def __init__(
        self, terms: JobTerms, query: Query, context: pb.SumContext, silo: str, header: pb.UpdateHeader, frames: Frames
    ) -> None:
        self._frames = frames
        # Open the round as a server without masks would, so that the values are rounded in the same way.
        start = make_round_start(context, terms.weights)
        strategy = _create_strategy(terms, context)
        rescale_cap = terms.rescale_cap if terms.partial_updates == "Rescale" else 1.0
        aggregation = RoundAggregation(
            query.down, query.up, strategy, max_abs=terms.max_abs, largest_rescale=rescale_cap
        )
        aggregation.open(start)
        assert isinstance(aggregation.accumulator, Accumulator), "the manifest refuses the others"
        # Each part of the reply has an accumulator that encodes it, and a limit for its values. The update is last.
        self._parts = [(aggregation.accumulator, terms.max_abs)]
        if query.replies:
            vectors = Accumulator(query.reply_vectors)
            vectors.reset(weight_bound=strategy.weight_bound(), trained_bound=context.reply_bound, fine=start.unequal)
            self._parts.insert(0, (vectors, context.reply_bound))
        self.length = count_words(query, strategy, fine=start.unequal)
        self.long_numbers = locate_long_numbers(query, strategy, fine=start.unequal)

        # Check the update, and ask the strategy for its weight and scale.
        self._digests: list[int] = []  # of each block of values
        event = _make_arrival_event(header, self._check_values())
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
        sums = (exact.to_limbs(Fraction(self._admission.sums[name])) for name in strategy.summed)
        counts = (event.partial, min(event.steps_planned, MAX_PLANNED_STEPS), event.steps_planned > 0)
        self._tail = [*counts, *(limb for limbs in sums for limb in limbs)]

    def _check_values(self) -> float:
        """Checks each block and records its digest. Returns the update's norm. Raises UnfitUpdate."""
        reader = _BlockReader(self._frames())
        squares = 0.0
        for accumulator, limit in self._parts:
            squares = 0.0  # the norm is that of the last part alone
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
        reader = _BlockReader(self._frames())
        digests = iter(self._digests)
        update_accumulator, _ = self._parts[-1]
        for accumulator, _ in self._parts:
            # An algorithm's vectors are weighted, but not scaled.
            scale = self._scale if accumulator is update_accumulator else 1.0
            for index, values in reader.blocks(accumulator.layout):
                if xxhash.xxh3_64_intdigest(values.view(np.uint8).data) != next(digests):
                    raise Objection("the update has changed since it was first sent")
                for words in accumulator.encode(index, values, self._admission.weight, scale):
                    yield words.view(np.uint64)
        yield np.array(self._tail, np.int64).view(np.uint64)


def _create_strategy(terms: JobTerms, context: pb.SumContext) -> Strategy:
    # A user's own class runs only at the server, which refuses it unless it weights updates as FedAvg does.
    if terms.strategy not in algorithms.BUILT_IN:
        return algorithms.create("FedAvg", {}, terms.weighting)
    strategy = algorithms.create(terms.strategy, terms.parameters, terms.weighting)
    if strategy.summed:
        strategy.restore({name: np.array(number) for name, number in context.state.items()})
    return strategy


def _make_arrival_event(header: pb.UpdateHeader, norm: float) -> ev.UpdateArrived:
    """Returns the event that a plain update would cause at the server, with no silo, epoch, round or attempt."""
    return ev.UpdateArrived(
        silo="",
        epoch=0,
        round=0,
        attempt=0,
        steps_done=header.steps_done,
        steps_planned=header.steps_planned,
        gradients=header.gradients,
        norm=norm,
        scalars=dict(header.scalars),
        cut_short=header.cut_short,
    )


class _BlockReader:
    """A reader that cuts frames into the blocks in which the server reads an unmasked update."""

    def __init__(self, frames: Iterable[memoryview]) -> None:
        self._frames = iter(frames)
        self._rest: NDArray[np.uint8] = np.zeros(0, np.uint8)  # the unread bytes of the current frame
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
            # Only a block that spans several frames is copied.
            if len(piece) == length:
                return piece
            self._joined[filled : filled + len(piece)] = piece
            filled += len(piece)
        return self._joined[:length]
