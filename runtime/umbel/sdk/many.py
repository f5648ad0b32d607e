"""Types for clients that train many virtual clients at once, in ``fit_many`` and its companions.

These methods are optional, and only `umbel simulate` calls them. Each does for a batch of clients what the method
without ``_many`` does for one. The first axis of every array is the client.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Protocol, TypeVar, runtime_checkable

import numpy as np
from numpy.typing import ArrayLike, NDArray

from umbel.sdk.context import copied
from umbel.sdk.gradient_terms import GradientTerms
from umbel.tensors.layout import Array

Batch = TypeVar("Batch")


@dataclass(frozen=True)
class Cohort:
    """Like `Context`, but for several clients. ``silos`` and ``datasets`` hold their names, in the order of every
    array. ``paths``: where each dataset is; empty if the simulation has no ``data``."""

    silos: Sequence[str]
    datasets: Sequence[str]
    config: Mapping[str, Any] = field(default_factory=dict)
    seed: int = 0
    round: int = 0
    strategy: str = ""
    strategy_parameters: Mapping[str, float] = field(default_factory=dict)
    _shares: NDArray[np.float64] = field(default_factory=lambda: np.ones(0), repr=False)
    _steps: list[NDArray[np.int64]] = field(default_factory=list, repr=False)
    _terms: GradientTerms = field(default_factory=GradientTerms, repr=False)
    paths: Sequence[Path | None] = ()
    _after_step: Callable[[int], object] | None = field(default=None, repr=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "config", copied(self.config))

    def __len__(self) -> int:
        return len(self.silos)

    def steps(
        self, batches: Sequence[Batch], epochs: int = 1, present: ArrayLike | None = None
    ) -> Iterator[tuple[Batch, NDArray[np.float32]]]:
        """Yields the batches, ``epochs`` times over, each with one number for every client.

        The number is 1 while the client takes part, and 0 once it has to stop because the round is about to close.
        Multiply the client's step by it. Call this once a round.

        ``present``: for clients of unequal size, whether a batch has examples of a client, in the shape (batches,
        clients). Only those batches count as its steps.
        """
        shape = (len(batches), len(self))
        there = np.ones(shape, bool) if present is None else np.asarray(present, bool)
        if there.shape != shape:
            raise ValueError(f"present has the shape {there.shape}; it must be (batches, clients), here {shape}")
        planned = epochs * there.sum(axis=0)
        allowed = np.where(self._shares >= 1.0, planned, np.ceil(planned * self._shares)).astype(np.int64)
        self._steps[:] = [allowed, planned]
        left = allowed.copy()
        for step in range(epochs * len(batches)):
            if not left.any():
                return
            active = there[step % len(batches)] & (left > 0)
            left -= active
            yield batches[step % len(batches)], active.astype(np.float32)
            if self._after_step is not None:
                for place in np.flatnonzero(active).tolist():
                    self._after_step(place)

    @property
    def steps_done(self) -> tuple[list[int], list[int]]:
        """(finished steps, planned steps) of each client. Planned is 0 if `steps` was not used."""
        done, planned = self._steps or [np.zeros(len(self), dtype=np.int64)] * 2
        return done.tolist(), planned.tolist()


@dataclass(frozen=True, slots=True)
class Updates:
    """The result of ``fit_many``: an `Update` for each client. The first axis of every array is the client."""

    parameters: Mapping[str, Any]
    metrics: Mapping[str, Any] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Evaluations:
    """The result of ``evaluate_many``: an `Evaluation` for each client."""

    num_examples: Any
    metrics: Mapping[str, Any]


@runtime_checkable
class ManyClients(Protocol):
    """A client with the methods for many clients. ``parameters`` hold one copy of the model for each client and may be
    written to."""

    def num_examples_many(self, ctx: Cohort) -> Any: ...

    def fit_many(self, parameters: dict[str, Array], ctx: Cohort) -> Updates: ...

    def evaluate_many(self, parameters: dict[str, Array], ctx: Cohort) -> Evaluations: ...
