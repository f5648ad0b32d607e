"""What an evaluation job appends to each entry of the `census`: who has squares, and who has which subgroups.

For each metric, a silo adds 1 or 0 for whether it has the squares of its values, then for each variable whether it has
split the metric by it, and then for each level whether it has values there.
"""

from collections.abc import Collection
from typing import NamedTuple

import numpy as np

from umbel.aggregation.fixed_point import Words
from umbel.aggregation.release import Reducer
from umbel.aggregation.subgroup_rows import LevelCensus
from umbel.common.contracts.subgroup_levels import with_missing
from umbel.privacy.terms import JobTerms
from umbel.secure_aggregation import census


class EvaluationTally(NamedTuple):
    """The census of one metric. ``has_squares`` holds only if every silo with the metric has them."""

    has_squares: bool
    subgroups: LevelCensus


class EvaluationCensus:
    """The layout of these words, which follows from the terms alone. In a training job it is empty."""

    def __init__(self, terms: JobTerms) -> None:
        self.subgroups = with_missing(terms.subgroups)
        self._names = sorted(terms.metrics) if terms.is_masked_evaluation else []
        self._levels = [(variable, level) for variable, levels in self.subgroups.items() for level in levels]
        self._width = 1 + len(self.subgroups) + len(self._levels)
        self.nbytes = 8 * self._width * len(self._names)

    def encode(self, metrics: Reducer) -> Words:
        words: list[int] = []
        for total in (metrics.sums[name] for name in self._names):
            words.append(bool(total.cells) and total.squares is not None)
            words += (total.variables[variable] for variable in self.subgroups)
            words += (level in total.levels for level in self._levels)
        return np.array(words, np.uint64)

    def tally(self, entries: Collection[bytes], name: str, silos: int) -> EvaluationTally:
        """Reads the words of a metric that so many ``silos`` have."""
        rows = census.add_entries([entry[-self.nbytes :] for entry in entries]).reshape(-1, self._width)
        with_squares, *counts = rows[self._names.index(name)].tolist()
        variables = dict(zip(self.subgroups, counts, strict=False))
        levels = dict(zip(self._levels, counts[len(variables) :], strict=True))
        return EvaluationTally(with_squares == silos, LevelCensus(silos, variables, levels))
