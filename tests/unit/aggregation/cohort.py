"""Runs rounds with small updates through the real checks and sums."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import NDArray

from umbel.aggregation.checks import examine
from umbel.aggregation.round_aggregation import RoundAggregation, RoundResult
from umbel.aggregation.strategy import RoundStart, Strategy, UpdateFacts
from umbel.algorithms import create
from umbel.manifest import strategies
from umbel.tensors.layout import Layout

Bytes = NDArray[np.uint8]
Arrays = dict[str, NDArray[Any]]


@dataclass(frozen=True)
class Sent:
    """One silo's update. ``arrays``: its tensors by name. ``done``, ``planned``: its steps."""

    arrays: Arrays
    examples: int = 1
    done: int = 1
    planned: int = 1
    loss: float = 1.0
    rescale: float = 1.0


def built_in(name: str, **parameters: float) -> Strategy:
    """Returns a built-in strategy with its default weighting."""
    return create(name, parameters, strategies.BUILT_IN[name].forces.get("strategy.weighting", "Examples"))


class Server:
    """One model with one strategy. ``max_abs`` is 1 by default, for which the sum is most exact. ``cap``: the
    largest factor for a partial update."""

    def __init__(
        self, strategy: Strategy, arrays: Arrays, buffers: Sequence[str] = (), *, max_abs: float = 1.0, cap: float = 1.0
    ) -> None:
        self.down = Layout.of(arrays, buffers)
        self.up = self.down.update_layout()
        self.model = self.down.empty()
        self.down.pack(arrays, self.model)
        self.max_abs = max_abs
        self.strategy = strategy
        self.aggregation = RoundAggregation(self.down, self.up, strategy, max_abs=max_abs, largest_rescale=cap)
        self.rounds = 0

    @property
    def arrays(self) -> Arrays:
        return self.down.views(self.model)

    def bytes_of(self, sent: Sent) -> Bytes:
        update = self.up.empty()
        self.up.pack(sent.arrays, update)
        return update

    def facts(self, sent: Sent, norm: float) -> UpdateFacts:
        return UpdateFacts(sent.examples, sent.done, sent.planned, norm, {"training_loss": sent.loss})

    def open(self, invited: Sequence[Sent], planned: float = 0.0) -> None:
        self.rounds += 1
        examples = sum(sent.examples for sent in invited)
        fewest = min((sent.examples for sent in invited), default=0)
        self.aggregation.open(RoundStart(self.rounds, len(invited), examples, planned, fewest))

    def fold(self, sent: Sent) -> None:
        update = self.bytes_of(sent)
        examined = examine(update, self.up, self.max_abs)
        assert examined.fault is None
        self.aggregation.fold(update, self.aggregation.admit(self.facts(sent, examined.norm), sent.rescale))

    def finish(self) -> RoundResult:
        return self.aggregation.finish(self.model, self.model)

    def round(self, sent: Sequence[Sent], planned: float = 0.0) -> RoundResult:
        self.open(sent, planned)
        for one in sent:
            self.fold(one)
        return self.finish()
