"""Sums the updates of an attempt as they arrive, and computes the next model from the sum.

Strategies differ in how they weight updates and in what they do with the mean. The sum in between is the same for all
of them, so it is here, and no strategy has to get it right again. This module checks that a strategy keeps to the
bounds that it has declared, since the sum is exact only within them.

For each update the strategy says how much it weighs and how it is scaled. The update is then added to an exact sum (see
`accumulator`) and overwritten. At the end the strategy turns the sum into the next model (see `next_model`). The
floating-point buffers of an update are values here, and everything else is a difference.
"""

import math
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from fractions import Fraction
from typing import Protocol

import numpy as np
from numpy.typing import NDArray

from umbel.aggregation.accumulator import Accumulator
from umbel.aggregation.departures import BUFFER_CLIP, ROUNDING
from umbel.aggregation.next_model import MeanSource, next_model
from umbel.aggregation.single_updates import SingleUpdates, SingleUpdateStrategy
from umbel.aggregation.spooled_sum import SpooledSum, SpooledUpdate
from umbel.aggregation.strategy import Admission, Aggregate, Floats, RoundStart, Strategy, StrategyError, UpdateFacts
from umbel.common.values import value
from umbel.tensors.layout import Layout

SLACK = 1 + 1e-9  # for rounding errors in the bounds that a strategy computes
MAX_SCALAR = 1e200  # for one update's scalar, so that the sum of all fits into a float64
WIDE_SCALES = 32.0  # if a strategy's scales can be larger, ordinary updates fill too little of the sum's range


@dataclass(frozen=True, slots=True)
class RoundResult:
    """The outcome of aggregating one round.

    Attributes:
        finite: Whether the new model is finite.
        members: The number of members in the sum.
        examples: The number of examples of those members.
        update_norm: The 2-norm of the mean update's trained part.
        changed: Whether the updates asked for any change.
        departures: Counts by the kinds in `umbel.aggregation.departures`.
        readable: False if the spool has lost an update. ``finite`` is then False too.
    """

    finite: bool
    members: int
    examples: int
    update_norm: float
    changed: bool = True
    departures: Mapping[str, int] = field(default_factory=dict)
    readable: bool = True


@value
class AdmittedUpdate:
    """An update that the strategy has accepted.

    Attributes:
        rescale: The factor for partial work.
    """

    examples: int
    rescale: float
    admission: Admission


class SumNoise(Protocol):
    """The protection of whole members by differential privacy; see `umbel.aggregation.member_dp`."""

    @property
    def clip(self) -> float:
        """The largest 2-norm of an update. Longer ones are scaled down."""

    def means(self, sums: Accumulator, start: RoundStart) -> MeanSource:
        """Returns the mean update with noise."""


class RoundAggregation:
    """The sum of one round's updates, from which the strategy makes the next model.

    It uses the same memory for all rounds, and is not thread-safe.

    Args:
        down: The layout of the model.
        up: The layout of an update.
        largest_rescale: The largest factor for partial updates, at least 1.
        may_refine: Whether a strategy with large scales makes a round fine (see `accumulator`), as very unequal weights
            do. The secure aggregation protocol does not allow that.
        sums: An accumulator to use instead of the default.
    """

    def __init__(
        self,
        down: Layout,
        up: Layout,
        strategy: Strategy,
        *,
        max_abs: float,
        largest_rescale: float = 1.0,
        noise: SumNoise | None = None,
        may_refine: bool = False,
        sums: Accumulator | None = None,
    ) -> None:
        self._may_refine = may_refine
        self._departures: Counter[str] = Counter()
        self._rounding_step = 0.0  # a bound on the accumulator's steps; 0 unless the strategy's scales enlarge them
        self._noise = noise
        self._start = RoundStart(0, 0, 0, 0.0)
        self.strategy = strategy
        self._down = down
        self._bound = max_abs * largest_rescale
        self._largest_rescale = largest_rescale
        self.accumulator: Accumulator | SingleUpdates = sums or (
            SingleUpdates(up, strategy) if isinstance(strategy, SingleUpdateStrategy) else Accumulator(up)
        )
        self.only_masters = False  # see `next_model`
        self._sums: dict[str, Fraction] = defaultdict(Fraction)  # of `Admission.sums`, exact in any order
        self._examples = 0

    def open(self, start: RoundStart) -> None:
        self.strategy.configure(start)
        self._start = start
        self._sums.clear()
        self._departures.clear()
        self._examples = 0
        scale = self.strategy.scale_bound()
        fine = start.unequal or (self._may_refine and scale > WIDE_SCALES)
        self.accumulator.reset(weight_bound=self.strategy.weight_bound(), trained_bound=self._bound * scale, fine=fine)
        # A step is 2^−51 of the bound's next power of two, so below 2^−50 of the bound. Residuals add 32 bits.
        self._rounding_step = self._bound * scale * 2.0 ** (-82 if fine else -50) if scale > 1 else 0.0

    def admit(self, facts: UpdateFacts, rescale: float = 1.0, examples: int | None = None) -> AdmittedUpdate:
        """Asks the strategy how an update enters the sum, without changing any state.

        Call this method before the update is counted. If an update counted without being in the sum, a model could be
        released that comes from fewer silos than ``minCohort``.

        Args:
            rescale: The factor for partial work.
            examples: The update's real number of examples, if ``facts`` has the silo's configured weight instead.

        Raises:
            StrategyError: The strategy refuses the update.
        """
        # Differential privacy clips the update's norm, by way of the factor with which it is added.
        if self._noise is not None and facts.norm * rescale > self._noise.clip:
            rescale = self._noise.clip / facts.norm
        return AdmittedUpdate(examples or facts.examples, rescale, self._ask_strategy(facts, rescale))

    def fold(self, update: NDArray[np.uint8], admitted: AdmittedUpdate) -> None:
        """Adds an update that has passed the checks, and overwrites its bytes.

        Raises:
            StrategyError: The update's weight exceeds the strategy's own bound. The sum is unchanged.
        """
        admission = admitted.admission
        try:
            self._check_weight(admission.weight)
        except StrategyError:
            update[...] = 0
            raise
        self.accumulator.fold(update, admission.weight, admission.scale * admitted.rescale, wipe=True)
        self._examples += admitted.examples
        self._record_admission(admission)

    def keep(self, update: SpooledUpdate, admitted: AdmittedUpdate) -> None:
        """Like `fold`, for an update that stays in the spool until the round closes."""
        assert isinstance(self.accumulator, SpooledSum), "only a server with a spool has such updates"
        admission = admitted.admission
        try:
            self._check_weight(admission.weight)
        except StrategyError:
            update.erase()
            raise
        self.accumulator.keep(update, admission.weight, admission.scale * admitted.rescale)
        self._examples += admitted.examples
        self._record_admission(admission)

    def fold_rows(self, updates: NDArray[np.uint8], admitted: Sequence[AdmittedUpdate]) -> None:
        """Add many small updates, one in each row, without overwriting them. Raises StrategyError like `fold`."""
        admissions = [update.admission for update in admitted]
        weights = np.array([admission.weight for admission in admissions])
        if not (weights > 0).all():
            self._check_weight(float(weights.min()))  # raises, and names that weight
        self._check_weight(float(weights.sum()))
        scales = np.array([update.admission.scale * update.rescale for update in admitted])
        self.accumulator.fold_rows(updates, weights, scales)
        self._examples += sum(update.examples for update in admitted)
        for admission in admissions:
            if admission.sums or admission.departure:
                self._record_admission(admission)

    def _record_admission(self, admission: Admission) -> None:
        for name, number in admission.sums.items():
            self._sums[name] += Fraction(number)
        if admission.departure:
            self._departures[admission.departure] += 1

    def load(self, words: NDArray[np.int64], weights: Floats, examples: int, sums: Mapping[str, Fraction]) -> bool:
        """Takes the unmasked sum of secure aggregation, in place of `fold`. Returns False if it is out of range."""
        assert isinstance(self.accumulator, Accumulator), "the manifest refuses the others"
        self._examples = examples
        self._sums.update(sums)
        in_range = all(abs(total) <= MAX_SCALAR * len(weights) for total in sums.values())
        return in_range and self.accumulator.load(words, weights) is not None

    def _ask_strategy(self, facts: UpdateFacts, rescale: float) -> Admission:
        """Ask the strategy how the update enters the sum, and check its bounds, without which the sum is not exact."""
        admission = self.strategy.admit(facts if rescale == 1.0 else replace(facts, norm=facts.norm * rescale))
        # The comparisons are negated, so that NaN fails them too.
        if not abs(admission.scale) <= self.strategy.scale_bound() * SLACK:
            raise self._make_error(f"scale {admission.scale} is beyond scale_bound")
        if not 0 <= rescale <= self._largest_rescale * SLACK:
            raise self._make_error(f"an update is rescaled by {rescale}, beyond spec.rounds.rescaleCap")
        if admission.sums and not all(abs(number) <= MAX_SCALAR for number in admission.sums.values()):
            raise self._make_error("the update contains an invalid scalar")
        return admission

    def _check_weight(self, weight: float) -> None:
        bound = self.strategy.weight_bound() * SLACK
        if not weight > 0 or not self.accumulator.weight + weight <= bound:
            raise self._make_error(f"weight {weight} must be positive and within weight_bound")

    def _make_error(self, text: str) -> StrategyError:
        return StrategyError(f"{type(self.strategy).__name__}: {text}")

    def finish(
        self, model: NDArray[np.uint8], out: NDArray[np.uint8], masters: Mapping[str, NDArray[np.float32]] | None = None
    ) -> RoundResult:
        """Write the next model to ``out``, which may be ``model``. If the outcome is not finite, ``out`` is unusable.

        Without a single update, the model does not change.
        """
        accumulator = self.accumulator
        if not accumulator.members:
            out[...] = model
            return RoundResult(finite=True, members=0, examples=0, update_norm=0.0)
        sums = {name: float(total) for name, total in self._sums.items()}
        aggregate = Aggregate(accumulator.weight, accumulator.members, sums)
        means: MeanSource = accumulator
        if self._noise is not None:
            assert isinstance(accumulator, Accumulator), "the manifest refuses the others"
            means = self._noise.means(accumulator, self._start)
        step = next_model(
            model,
            down=self._down,
            accumulator=means,
            strategy=self.strategy,
            aggregate=aggregate,
            out=out,
            masters=masters or {},
            only_masters=self.only_masters,
        )
        self._sums.clear()
        if isinstance(accumulator, SingleUpdates):
            self._departures[BUFFER_CLIP] = accumulator.clipped
            accumulator.clear()
        elif self._rounding_step:
            # Report a rounding error of more than 1 % of the mean update.
            self._departures[ROUNDING] = int(step.norm < 100 * self._estimate_rounding_error(aggregate))
        departures = {kind: count for kind, count in self._departures.items() if count > 0}
        return RoundResult(
            finite=step.finite,
            members=aggregate.members,
            examples=self._examples,
            update_norm=step.norm,
            changed=step.changed,
            departures=departures,
        )

    def _estimate_rounding_error(self, aggregate: Aggregate) -> float:
        """Returns the expected 2-norm of the mean update's rounding error. Each product is off by up to half a step."""
        products = aggregate.members * sum(region.count for region in self._down.regions if region.trained)
        # A uniform error has the variance step² / 12. The last factor turns the sum into the mean.
        return self._rounding_step * math.sqrt(products / 12) * self.strategy.weight_bound() / aggregate.weight

    def discard(self) -> None:
        """Delete the sums of an abandoned attempt."""
        self._sums.clear()
        self.accumulator.clear()
        self._examples = 0
