"""The interface of strategies, which are the update rules of federated learning.

A strategy says how much each update weighs, how it is scaled before it is added, and how the model follows from the
sum. It never sees an update itself. To use a strategy of your own, write a subclass of `Strategy` and name it as
``module:Class`` in ``spec.strategy.name``.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import ClassVar

import numpy as np
from numpy.typing import NDArray

from umbel.common.values import value
from umbel.errors import UmbelError

Floats = NDArray[np.float64]

ALIKE = 64  # if a member has this many times fewer examples than the mean, the sum needs finer steps


class StrategyError(UmbelError, ValueError):
    """A strategy or parameter is unknown or invalid. The text names the field, the fault and the remedy."""


def weighted(cohort: Mapping[str, int], weights: Mapping[str, int] | None) -> Mapping[str, int]:
    """Returns the number of examples that a strategy sees of each member: those in ``cohort``, or the member's entry in
    ``weights``, which is ``spec.strategy.weights``. Metrics and privacy thresholds always use the real numbers."""
    return cohort if weights is None else {silo: weights[silo] for silo in cohort}


@dataclass(frozen=True, slots=True)
class RoundStart:
    """The facts that are known when an attempt begins.

    ``members``: number of invited members. ``examples``: their examples in total. ``planned_steps``: mean number of
    steps that earlier updates planned; 0 if there were none. ``fewest``: the smallest number of examples of a member; 0
    if it is unknown. If the job has ``spec.strategy.weights``, each member's weight stands for its examples.
    """

    round: int
    members: int
    examples: int
    planned_steps: float
    fewest: int = 0

    @classmethod
    def of(cls, round: int, cohort: Mapping[str, int], planned_steps: float) -> RoundStart:
        """``cohort``: the examples of each invited member, as `weighted` returns them."""
        examples = cohort.values()
        return cls(round, len(examples), sum(examples), planned_steps, min(examples, default=0))

    @property
    def unequal(self) -> bool:
        return self.examples > ALIKE * self.members * self.fewest


@value
class UpdateFacts:
    """The facts of one update that a strategy may know. They do not say from which silo it comes.

    ``examples``: the silo's number of examples, or its entry in ``spec.strategy.weights`` if the job has these.
    ``norm``: 2-norm of the trained components, after partial work was rescaled. ``scalars``: the metrics that came with
    the update, among them those in `Strategy.scalars`.
    """

    examples: int
    steps_done: int
    steps_planned: int
    norm: float
    scalars: Mapping[str, float]


@value
class Admission:
    """A strategy's decision on how an update enters the sum.

    ``weight``: positive; it need not be normalised. The weights of all invited members together must not exceed
    `Strategy.weight_bound`. ``scale``: factor for the trained components, in magnitude at most `Strategy.scale_bound`.
    ``sums``: numbers that are added up by name and returned in `Aggregate.sums`. ``departure``: the name of a cap that
    has acted on this update, under which the round's record counts it.
    """

    weight: float
    scale: float = 1.0
    sums: Mapping[str, float] = field(default_factory=dict)
    departure: str = ""


@dataclass(frozen=True, slots=True)
class Aggregate:
    """The sums of a closed round over its accepted updates: their weights, their number, and `Admission.sums` by
    name."""

    weight: float
    members: int
    sums: Mapping[str, float]


class Strategy(ABC):
    """A strategy with its parameters.

    For each round the server calls `configure`, `admit` for every update, `begin_step`, and `step` for every block of
    the model. `state` and `restore` carry arrays over a restart.

    ``defaults``: the parameters of a class of your own with their default values; None marks one that must be given.
    (`umbel.manifest.rules` has those of the built-in ones.) ``scalars``: names of the metrics that every update must
    bring. ``forces``: fields below spec with the only value with which the strategy is correct, such as
    ``{"rounds.partialUpdates": "AsIs"}``; that value is their default.
    """

    defaults: ClassVar[Mapping[str, float | None]] = {}
    scalars: ClassVar[frozenset[str]] = frozenset()
    forces: ClassVar[Mapping[str, str]] = {}
    summed: ClassVar[tuple[str, ...]] = ()  # the names in `Admission.sums` of a built-in strategy, for masks

    def __init__(self, parameters: Mapping[str, float], weighting: str = "Examples") -> None:
        self.parameters = dict(parameters)
        self.uniform = weighting == "Uniform"

    def weight_of(self, facts: UpdateFacts) -> float:
        """Returns the number of examples, or 1 if ``spec.strategy.weighting`` is Uniform."""
        return 1.0 if self.uniform else float(facts.examples)

    @abstractmethod
    def configure(self, start: RoundStart) -> None:
        """Prepare for an attempt. Compute here what depends on the cohort, such as bounds."""

    @abstractmethod
    def weight_bound(self) -> float:
        """Returns the sum of the weights if every invited member sends an update."""

    def scale_bound(self) -> float:
        """Returns the largest magnitude of a scale that `admit` returns in this round."""
        return 1.0

    @abstractmethod
    def admit(self, facts: UpdateFacts) -> Admission:
        """Weigh one update. This must not change the strategy, since the update may still be turned down.

        Raise StrategyError to refuse the update; the round goes on without it. Whether an update is refused must not
        depend on ``facts.examples``.
        """

    @abstractmethod
    def step(self, aggregate: Aggregate, mean: Floats, where: slice) -> Floats:
        """Returns what to add to the trained components ``where`` of the model.

        ``mean``: the weighted mean of the scaled updates there. It may be overwritten and returned, but not kept. In
        each round this is called once for every block, in order.
        """

    def begin_step(self, aggregate: Aggregate, trained: int) -> None:  # noqa: B027, most have nothing to do
        """Prepare for the first `step` of a round. ``trained``: the number of trained components."""

    def state(self) -> dict[str, NDArray[np.generic]]:
        """Returns the arrays that must survive a restart, such as momentum, by name. They are written to the
        checkpoint.

        They need not be copies.
        """
        return {}

    def restore(self, state: Mapping[str, NDArray[np.generic]]) -> None:
        """Restore what `state` returned; {} is the state before the first step."""
        if state:
            raise StrategyError(f"the checkpoint holds {sorted(state)[0]!r}, which {type(self).__name__} does not know")
