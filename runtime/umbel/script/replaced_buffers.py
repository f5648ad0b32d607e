"""Finds constants that a script has computed from its data, such as a feature mean, and that round 1 replaces.

The job's initial model comes from the sample. Replacing a tensor that the training changes is only an initialization.
But one that the training leaves alone would keep the sample's values for good.

For a random constant, such as a projection, that is right: any draw will do, and all silos need the same one. It
differs from the sample's if the script has shuffled its data first. A small one cannot be told from a statistic of the
data, so the script has to seed it.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import Any

import numpy as np

from umbel.common.contracts import failure_codes
from umbel.script.weights import Named, Weights
from umbel.sdk.api import WrongResult
from umbel.tensors.layout import matches

TOLERANCE = 1e-4  # relative; constants such as a table of sines differ slightly between machines
BLOCK = 1 << 16  # values that are compared at once
MAX_NAMES = 3
MIN_RANDOM_VALUES = 16
STANDARD_ERRORS = 5  # by which two draws from one distribution may differ
MIN_LIMIT = 0.5  # for large tensors, since the standard errors are larger if the distribution is not normal


class ReplacedTensors:
    """The tensors whose values the initial model has replaced, until the training shows which are constants."""

    def __init__(self, weights: Weights) -> None:
        self._weights = weights
        self._buffers: list[str] = []
        self._others: list[str] = []  # frozen parameters, or the arrays of a dict
        self._random: set[str] = set()
        self._digests: dict[str, bytes] = {}

    def compare(self, arrays: Named, local_parameters: Sequence[str]) -> Named:
        """Yields the arrays of the initial model, and compares each just before it is overwritten."""
        weights = self._weights
        buffers = weights.find_plain_buffers()
        others = weights.find_possible_constants()
        for name, received in arrays:
            is_compared = name in buffers or (others and name not in weights.description.buffers)
            is_own = name in weights.own_names or matches(name, local_parameters)
            if is_compared and not is_own and _differ(own := dict(weights.get([name]))[name], received):
                if _are_independent_draws(own, received):
                    self._random.add(name)
                if name in buffers:
                    self._buffers.append(name)
                elif name in others:
                    self._others.append(name)
                else:  # a trainable weight differs, so the script's random draws are not the sample's
                    others, self._others = (), []
            yield name, received

    def note_loaded(self) -> None:
        self._digests = {name: self._weights.digest([name]) for name in (*self._buffers, *self._others)}

    def check(self, round_: int, has_trained: Callable[[], bool]) -> None:
        """Call it before an update is sent.

        Raises:
            WrongResult: The training has left a replaced constant as it is.
        """
        constants = [name for name in self._buffers if self._is_unchanged(name)]
        self._buffers = []
        # Other tensors may be random draws. That shows if one of them is trained, which may take a second step.
        if round_ > 1:
            if self._others and all(map(self._is_unchanged, self._others)) and has_trained():
                constants += self._others
            self._others = []
        constants = [name for name in constants if name not in self._random]
        if constants:
            more = f" and {len(constants) - MAX_NAMES} more" if len(constants) > MAX_NAMES else ""
            raise WrongResult(failure_codes.CONSTANT_REPLACED, ", ".join(map(repr, constants[:MAX_NAMES])) + more)

    def _is_unchanged(self, name: str) -> bool:
        return self._weights.digest([name]) == self._digests[name]


def _differ(own: Any, received: Any) -> bool:
    if np.array_equal(own, received):
        return False
    for start in range(0, own.size, BLOCK):
        before = own.flat[start : start + BLOCK].astype(np.float64)
        after = received.flat[start : start + BLOCK].astype(own.dtype).astype(np.float64)
        sizes = np.abs(after)
        # A value near 0 has the rounding error of its neighbors, but a large neighbor must not hide a difference.
        if (np.abs(before - after) > TOLERANCE * np.maximum(sizes, min(1.0, sizes.max()))).any():
            return True
    return False


def _are_independent_draws(own: Any, received: Any) -> bool:
    """Whether the two have the same mean and spread, and no correlation.

    Statistics of the data fail this test: they are on another scale than the sample's, or similar in each position.
    """
    if own.size < MIN_RANDOM_VALUES:
        return False
    first, second = (array.flat[:BLOCK].astype(np.float64) for array in (own, received))
    with np.errstate(all="ignore"):  # equal values give NaN or infinity, which fails the test
        distances = (  # each has a standard error of about 1 / √size
            (first.mean() - second.mean()) / np.hypot(first.std(), second.std()),
            np.log(first.std() / second.std()),
            np.arctanh(np.corrcoef(first, second)[0, 1]),
        )
    limit = max(MIN_LIMIT, STANDARD_ERRORS / math.sqrt(first.size))
    return all(abs(distance) < limit for distance in distances)
