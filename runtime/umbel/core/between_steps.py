"""Lets an algorithm read and set the weights between two local steps, although `fit` is one call.

After each step, the client's weights are shown to `TaskBatch.after_step`: the arrays in ``parameters``, or the
module of a torch adapter. Code that trains a copy of them shows no change, and its algorithm acts once a round.
"""

from collections.abc import Mapping
from typing import Any

import numpy as np

from umbel.aggregation.query import Floats, Query, put_vector, vector_of
from umbel.algorithms.algorithm import AfterStep
from umbel.core.task_batch import Bytes
from umbel.tensors.layout import FLOATS

# A client's path is its trajectory: its weights after each local step. These limits are for one client, whatever the
# size of the batch, so that a simulation equals a real silo.
PATH_BYTES = 128 * 1024 * 1024
PATH_STEPS = 512

HIDDEN = (
    "cannot see the weights after each local step, so it differs from the published algorithm; train the NumPy "
    "arrays in `parameters` inside `ctx.steps`, or update them only with a single torch.optim optimizer"
)
TOO_LONG = (
    "keeps the weights of at most {} local steps of this model, so it acts once a round, unlike the published "
    "algorithm; take fewer steps in a round"
)


class _StepWatcher:
    """The base of the objects that see a client's weights after each step.

    ``weights`` holds each client's weights as they were last set. At first they come from ``models``.
    """

    def __init__(self, query: Query, models: Bytes, count: int) -> None:
        down = query.down
        self._down = down
        self._flat = down.empty()
        views = down.views(self._flat)
        self._views = {t.name: views[t.name] for t in down.tensors if not t.buffer and t.dtype in FLOATS}
        self.weights = np.broadcast_to(vector_of(down, models), (count, query.size)).copy()

    def _flatten(self, arrays: Mapping[str, Any]) -> Floats | None:
        """Returns the trained tensors as one vector; None unless all of them are writable NumPy arrays."""
        for name, view in self._views.items():
            array = arrays.get(name)
            if not (isinstance(array, np.ndarray) and array.flags.writeable and array.shape == view.shape):
                return None
            view[...] = array
        return vector_of(self._down, self._flat)


class StepRecorder(_StepWatcher):
    """A record of each client's weights after each step."""

    def __init__(self, query: Query, models: Bytes, count: int) -> None:
        super().__init__(query, models, count)
        self._dtype = query.dtype
        self._max_steps = min(PATH_STEPS, PATH_BYTES // max(1, query.size * query.dtype.itemsize))
        self._paths: list[list[Floats]] = [[] for _ in range(count)]
        self._notices: dict[int, str] = {}  # by a client's index: why its steps are not recorded

    def __call__(self, index: int, arrays: Mapping[str, Any]) -> bool:
        if index not in self._notices:
            path = self._paths[index]
            with np.errstate(all="ignore"):
                weights = self._flatten(arrays)
            if weights is None or len(path) == self._max_steps:
                self._notices[index] = HIDDEN if weights is None else TOO_LONG.format(self._max_steps)
                path.clear()
            else:
                path.append(weights.astype(self._dtype))
        return False

    def get_path(self, index: int, final_weights: Floats) -> list[Floats]:
        """Returns a client's weights after each step; [] unless they show its whole training."""
        path = self._paths[index]
        start = self.weights[index]
        moved = np.zeros(len(start), bool)
        for weights in path:
            moved |= weights != start
        if not moved.any():
            return []
        # A tensor that has changed in the end, but in no recorded step, was trained as a copy. `reduceat` makes one
        # flag for each tensor from the flags of its values.
        tensor_starts = np.cumsum([0, *(view.size for view in self._views.values() if view.size)])[:-1]
        moved_in_a_step = np.logical_or.reduceat(moved, tensor_starts)
        moved_in_the_end = np.logical_or.reduceat(final_weights != start, tensor_starts)
        return [] if (moved_in_the_end & ~moved_in_a_step).any() else path

    def explain_missing_path(self, index: int) -> str:
        return self._notices.get(index, HIDDEN)


class StepOverride(_StepWatcher):
    """A hook that lets the algorithm replace a client's weights after each step."""

    def __init__(self, query: Query, models: Bytes, count: int, after_step: AfterStep) -> None:
        super().__init__(query, models, count)
        self._after_step = after_step

    def __call__(self, index: int, arrays: Mapping[str, Any]) -> bool:
        with np.errstate(all="ignore"):
            weights = self._flatten(arrays)
            if weights is None:
                return False
            step = weights - self.weights[index]
            replacement = self._after_step(index, step)
            if replacement is None:
                return False
            put_vector(self._down, self._flat, np.asarray(replacement))
        # Reading them back includes the rounding to the model's dtype, which is no part of the next step.
        self.weights[index] = vector_of(self._down, self._flat)
        for name, view in self._views.items():
            arrays[name][...] = view
        return True
