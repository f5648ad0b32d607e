"""Lets an algorithm read and set the weights between two local steps, although `fit` is one call.

After each step, the client's weights are shown to a `Work.after_step`: the arrays in ``parameters``, or the module of
a torch adapter. Code that trains a copy of them shows no change, and its algorithm acts once a round.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import numpy as np

from umbel.aggregation.query import Floats, Query, put_vector, vector_of
from umbel.algorithms.algorithm import AfterStep
from umbel.core.work import Bytes
from umbel.tensors.layout import FLOATS

# The limits of one client's path. They do not depend on the batch, so that a simulation equals a real silo.
PATH_BYTES = 128 * 1024 * 1024
PATH_STEPS = 512

HIDDEN = (
    "cannot see the weights after each local step, so it differs from the published algorithm; train the NumPy arrays "
    "in `parameters` inside `ctx.steps`, or use a torch optimizer"
)
TOO_LONG = (
    "keeps the weights of at most {} local steps of this model, so it acts once a round, unlike the published "
    "algorithm; take fewer steps in a round"
)


class _Watcher:
    """``weights``: those of each client when they were last set, at first from ``models``."""

    def __init__(self, query: Query, models: Bytes, count: int) -> None:
        self._down = down = query.down
        self._flat = down.empty()
        views = down.views(self._flat)
        self._views = {t.name: views[t.name] for t in down.tensors if not t.buffer and t.dtype in FLOATS}
        self.weights = np.broadcast_to(vector_of(down, models), (count, query.size)).copy()

    def _read(self, arrays: Mapping[str, Any]) -> Floats | None:
        """Returns None unless all trained tensors are arrays that can be set too."""
        for name, view in self._views.items():
            array = arrays.get(name)
            if not (isinstance(array, np.ndarray) and array.flags.writeable and array.shape == view.shape):
                return None
            view[...] = array
        return vector_of(self._down, self._flat)


class Recorder(_Watcher):
    """Keeps each client's weights after each step."""

    def __init__(self, query: Query, models: Bytes, count: int) -> None:
        super().__init__(query, models, count)
        self._dtype = query.dtype
        self._most = min(PATH_STEPS, PATH_BYTES // max(1, query.size * query.dtype.itemsize))
        self._paths: list[list[Floats]] = [[] for _ in range(count)]
        self._too_long: set[int] = set()

    def __call__(self, place: int, arrays: Mapping[str, Any]) -> bool:
        path = self._paths[place]
        if len(path) == self._most:
            self._too_long.add(place)
            path.clear()
        with np.errstate(all="ignore"):
            if place not in self._too_long and (weights := self._read(arrays)) is not None:
                path.append(weights.astype(self._dtype))
        return False

    def path(self, place: int) -> list[Floats]:
        """Returns no steps if they were hidden or too many."""
        path = self._paths[place]
        return path if any((it != self.weights[place]).any() for it in path) else []

    def gap(self, place: int, steps: int, end: Floats) -> str:
        """Returns why the path does not show a training that made ``steps`` and ended at ``end``; empty if it does.
        The last step of a loop that was left early is not seen, and need not be."""
        if steps <= 1 or np.array_equal(end, self.weights[place]):
            return ""
        if place in self._too_long:
            return TOO_LONG.format(self._most)
        path = self.path(place)
        return "" if path and (len(path) < steps or np.array_equal(path[-1], end)) else HIDDEN


class Steering(_Watcher):
    """Sets the weights that the algorithm returns after each step."""

    def __init__(self, query: Query, models: Bytes, count: int, after_step: AfterStep) -> None:
        super().__init__(query, models, count)
        self._after_step = after_step

    def __call__(self, place: int, arrays: Mapping[str, Any]) -> bool:
        with np.errstate(all="ignore"):
            weights = self._read(arrays)
            if weights is None or (wanted := self._after_step(place, weights - self.weights[place])) is None:
                return False
            put_vector(self._down, self._flat, np.asarray(wanted))
        self.weights[place] = vector_of(self._down, self._flat)
        for name, view in self._views.items():
            arrays[name][...] = view
        return True
