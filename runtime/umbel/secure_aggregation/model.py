"""The global model of a server that gets only masked updates."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from fractions import Fraction

import numpy as np
from numpy.typing import NDArray

from umbel.aggregation.fixed_point import Words
from umbel.aggregation.round import AdmittedUpdate
from umbel.aggregation.strategy import Admission, RoundStart, UpdateFacts, weighted
from umbel.core.global_model import Accepted, GlobalModel


class MaskedModel(GlobalModel):
    """A global model that adds masked replies as 64-bit integers, and gets their sum by `take_sum` once it is unmasked.

    ``words``: the sum of the open attempt's replies.
    """

    needs_unmasking = True
    words: Words = np.zeros(0, np.uint64)  # replaced when the first reply arrives
    _summed = 0  # the number of replies in ``words``

    def open(self, start: RoundStart) -> None:
        self._summed = 0
        super().open(start)

    def admit(self, facts: UpdateFacts, rescale: float, examples: int) -> AdmittedUpdate:
        """The silo has already asked the strategy, and has weighted its update."""
        return AdmittedUpdate(examples, 1.0, Admission(1.0))

    def add(self, accepted: Sequence[Accepted]) -> None:
        for words in (arrival.reply.view(np.uint64) for arrival, _ in accepted):
            if len(words) != len(self.words):
                self.words = np.empty_like(words)
            if self._summed:
                self.words += words
            else:
                self.words[:] = words
            words[:] = 0
            self._summed += 1

    def take_sum(self, words: NDArray[np.int64], cohort: Mapping[str, int], sums: Mapping[str, Fraction]) -> bool:
        """Takes the unmasked sum of the silos with these numbers of examples. False: it is out of range."""
        seen = weighted(cohort, self.weights).values()
        weights = np.array([1.0 if self.strategy.uniform else float(weight) for weight in seen])
        used = self._replies.load(words, weights) if self._replies else 0
        return used is not None and self.aggregation.load(words[used:], weights, sum(cohort.values()), sums)

    def discard(self) -> None:
        self.words[:] = 0
        super().discard()
