"""The interface of strategies, which are the update rules of federated learning.

A strategy says how much each update weighs, how it is scaled before it is added, and how the model follows from the
sum. It never sees an update itself. To use a strategy of your own, write a subclass of `Strategy` and name it as
``module:Class`` in ``spec.strategy.name``.
"""

from abc import ABC, abstractmethod
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import ClassVar

import numpy as np
from numpy.typing import NDArray

from umbel.common.values import value
from umbel.errors import UmbelError

Floats = NDArray[np.float64]

MAX_IMBALANCE = 64  # if a member has this many times fewer examples than the mean, the sum needs finer steps


class StrategyError(UmbelError, ValueError):
    """A strategy or parameter is unknown or invalid. The text names the field, the fault and the remedy."""


def weighted(cohort: Mapping[str, int], weights: Mapping[str, int] | None) -> Mapping[str, int]:
    """Returns the number of examples that a strategy sees of each member: those in ``cohort``, or the member's entry in
    ``weights``, which is ``spec.strategy.weights``. Metrics and privacy thresholds always use the real numbers."""
    return cohort if weights is None else {silo: weights[silo] for silo in cohort}


@dataclass(frozen=True, slots=True)
class RoundStart:
    """The facts that are known when an attempt begins.

    If the job has ``spec.strategy.weights``, each member's weight replaces its number of examples.

    Attributes:
        members: The number of invited members.
        examples: The total number of examples of the invited members.
        planned_steps: The mean number of steps that earlier updates planned, or 0 if there were none.
        fewest: The smallest number of examples of a member, or 0 if unknown.
    """

    round: int
    members: int
    examples: int
    planned_steps: float
    fewest: int = 0

    @classmethod
    def of(cls, round: int, cohort: Mapping[str, int], planned_steps: float) -> RoundStart:
        """Summarizes an attempt's cohort.

        Args:
            cohort: The number of examples of each invited member, as `weighted` returns them.
        """
        examples = cohort.values()
        return cls(round, len(examples), sum(examples), planned_steps, min(examples, default=0))

    @property
    def unequal(self) -> bool:
        """Whether the smallest member has so little weight that the sum needs finer steps."""
        return self.examples > MAX_IMBALANCE * self.members * self.fewest


@value
class UpdateFacts:
    """The facts of one update that a strategy may know. They do not identify the silo.

    Attributes:
        examples: The silo's number of examples, or its entry in ``spec.strategy.weights`` if the job has weights.
        norm: The 2-norm of the trained components, after partial work was rescaled.
        scalars: The metrics that came with the update, including the values named in `Strategy.scalars`.
    """

    examples: int
    steps_done: int
    steps_planned: int
    norm: float
    scalars: Mapping[str, float]


@value
class Admission:
    """A strategy's decision on how an update enters the sum.

    Attributes:
        weight: A positive number, which need not be normalized. The weights of all invited members together must not
            exceed `Strategy.weight_bound`.
        scale: The factor for the trained components, at most `Strategy.scale_bound` in magnitude.
        sums: Numbers that are added up by name and returned in `Aggregate.sums`.
        departure: The name of a cap that was applied to this update. The round's record counts the update under this
            name.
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
    """The base class for update rules that run only at the server. Name a subclass as ``module:Class`` in
    ``spec.strategy.name``.

    In each round the server calls `configure`, then `admit` for every update, then `begin_step`, and then `step` for
    every block of the model. `state` and `restore` carry arrays over a restart.

    Args:
        parameters: The job's ``spec.strategy.parameters``, with the defaults filled in.
        weighting: The job's ``spec.strategy.weighting``: ``Examples`` or ``Uniform``.

    Attributes:
        defaults: The parameters of your class with their default values. None marks one that the job must give.
        scalars: The names of the metrics that every update must have.
        forces: Fields of ``spec`` with the only value for which the strategy is correct, such as
            ``{"rounds.partialUpdates": "AsIs"}``. That value becomes the field's default.
        summed: The names in ``Admission.sums`` of a built-in strategy, which secure aggregation must know in advance.

    Example:
        Every silo has the same weight, and no weight of the model moves further than ``limit`` in a round. The
        ``client.py`` is that of `umbel.Client`.

        ```python
        # limited.py
        import umbel
        from umbel.aggregation.strategy import Admission

        class Limited(umbel.Strategy):
            defaults = {"limit": 0.5}

            def configure(self, start):
                self.members = start.members

            def weight_bound(self):
                return float(self.members)

            def admit(self, facts):
                return Admission(weight=1.0)

            def step(self, aggregate, mean, where):
                return mean.clip(-self.parameters["limit"], self.parameters["limit"])
        ```

        >>> job = umbel.Job("client:app", rounds=3, strategy="limited:Limited")
        >>> umbel.simulate(job, quiet=True).model["mean"].tolist()
        [1.5]
    """

    defaults: ClassVar[Mapping[str, float | None]] = {}
    scalars: ClassVar[frozenset[str]] = frozenset()
    forces: ClassVar[Mapping[str, str]] = {}
    summed: tuple[str, ...] = ()  # the names in `Admission.sums` of a built-in strategy, for masks

    def __init__(self, parameters: Mapping[str, float], weighting: str = "Examples") -> None:
        self.parameters = dict(parameters)
        self.uniform = weighting == "Uniform"

    def weight_of(self, facts: UpdateFacts) -> float:
        """Returns an update's usual weight: its number of examples, or 1 if ``spec.strategy.weighting`` is Uniform.

        Args:
            facts: What the strategy may know about the update.
        """
        return 1.0 if self.uniform else float(facts.examples)

    @abstractmethod
    def configure(self, start: RoundStart) -> None:
        """Prepares for an attempt at a round. Compute here what depends on the cohort, such as bounds.

        Args:
            start: The round's number, and the numbers of invited members and of their examples.
        """

    @abstractmethod
    def weight_bound(self) -> float:
        """Returns the sum of the weights if every invited member sends an update."""

    def scale_bound(self) -> float:
        """Returns the largest magnitude of a scale that `admit` returns in this round."""
        return 1.0

    @abstractmethod
    def admit(self, facts: UpdateFacts) -> Admission:
        """Returns the weight and the scale of one update. It must not change the strategy, since the update may still
        be rejected. To add up a number over the updates, return it in ``sums``, and read ``aggregate.sums`` in `step`.

        Args:
            facts: The update's examples, steps, norm and metrics. They do not say from which silo it comes.

        Raises:
            StrategyError: The strategy refuses the update, and the round goes on without it. Whether it does so must
                not depend on ``facts.examples``.
        """

    @abstractmethod
    def step(self, aggregate: Aggregate, mean: Floats, where: slice) -> Floats:
        """Returns what to add to one block of the model. In each round it is called once for every block, in order.

        Args:
            aggregate: The total weight and the number of the round's accepted updates, and their ``sums``.
            mean: The weighted mean of the scaled updates in this block. You may overwrite and return it, but not keep
                it.
            where: The block's place among the model's trained weights.
        """

    def begin_step(self, aggregate: Aggregate, trained: int) -> None:  # noqa: B027, most have nothing to do
        """Prepares for the first `step` of a round.

        Args:
            aggregate: The total weight and the number of the round's accepted updates, and their ``sums``.
            trained: The number of trained weights in the model.
        """

    def state(self) -> dict[str, NDArray[np.generic]]:
        """Returns the arrays that must survive a restart, such as momentum, by name. They are written to the
        checkpoint.

        They need not be copies.
        """
        return {}

    def restore(self, state: Mapping[str, NDArray[np.generic]]) -> None:
        """Restores the strategy from a checkpoint.

        Args:
            state: What `state` returned. It is empty before the first step.
        """
        if state:
            raise StrategyError(
                f"the checkpoint contains {sorted(state)[0]!r}, which {type(self).__name__} does not recognize"
            )
