"""The global model of a server that gets only masked updates."""

from collections.abc import Mapping, Sequence
from fractions import Fraction

import numpy as np
from numpy.typing import NDArray

from umbel.aggregation.fixed_point import Words
from umbel.aggregation.round_aggregation import AdmittedUpdate
from umbel.aggregation.strategy import Admission, RoundStart, UpdateFacts, weighted
from umbel.core.global_model import Accepted, GlobalModel


class MaskedModel(GlobalModel):
    """A global model that adds masked replies as 64-bit integers. `load_sum` takes their sum once it is unmasked.

    Attributes:
        words: The sum of the open attempt's replies.
    """

    needs_unmasking = True
    words: Words = np.zeros(0, np.uint64)  # replaced when the first reply arrives
    _summed = 0  # the number of replies in ``words``

    def open(self, start: RoundStart) -> None:
        self._summed = 0
        super().open(start)

    def admit(self, facts: UpdateFacts, rescale: float, examples: int) -> AdmittedUpdate:
        """Admits every update as it is. The silo has already asked the strategy, and has weighted its update."""
        return AdmittedUpdate(examples, 1.0, Admission(1.0))

    def add(self, accepted: Sequence[Accepted]) -> None:
        for arrival, _ in accepted:
            words = arrival.reply.view(np.uint64)
            if len(words) != len(self.words):
                self.words = np.empty_like(words)
            if self._summed:
                self.words += words
            else:
                self.words[:] = words
            words[:] = 0
            self._summed += 1

    def load_sum(self, words: NDArray[np.int64], cohort: Mapping[str, int], sums: Mapping[str, Fraction]) -> bool:
        """Puts the unmasked sum where the plain updates would have been added. Returns False if it is out of range.

        Args:
            cohort: The survivors, with their numbers of examples.
            sums: The totals of `Admission.sums`.
        """
        silo_weights = weighted(cohort, self.weights).values()
        weights = np.array([1.0 if self.strategy.uniform else float(weight) for weight in silo_weights])
        # An algorithm's vectors, such as SCAFFOLD's control variate, come before the update.
        update_start = self._replies.load(words, weights) if self._replies else 0
        if update_start is None:
            return False
        return self.aggregation.load(words[update_start:], weights, sum(cohort.values()), sums)

    def discard(self) -> None:
        self.words[:] = 0
        super().discard()
