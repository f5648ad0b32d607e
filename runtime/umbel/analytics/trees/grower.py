"""The server grows one tree, a level at a time. It asks for the smaller child only, and subtracts for the other."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from umbel.analytics.trees.model import BoostingSetup, Integers, Tree
from umbel.manifest.fields.analysis import Trees

Ask = Callable[[Integers, Sequence[int]], Integers]  # from the splits so far and some leaves to their histograms
MAX_ANSWER_VALUES = 1 << 21
ROUNDING = 1e-9  # of a node's own score: a smaller gain is none
GRADIENTS, HESSIANS, ROWS = range(3)  # the lines of a histogram


@dataclass(frozen=True)
class Split:
    """A split of one node. ``left`` has the sums of the gradients, hessians and rows that go to the left child."""

    feature: int
    bin: int
    missing_left: bool
    gain: float
    left: Integers


class Grower:
    """The server's builder of trees, which chooses splits from the silos' summed histograms."""

    def __init__(self, setup: BoostingSetup, step: Trees, units: tuple[float, float], min_examples: int) -> None:
        self._step = step
        self._units = units
        self._min_examples = min_examples
        starts = setup.starts
        self._starts = starts
        # A histogram has the bins of all features side by side. These arrays say of each bin:
        self._feature = np.repeat(np.arange(len(setup.features)), np.diff(starts))
        self._first = starts[:-1][self._feature]  # its feature's first bin
        self._missing = starts[1:][self._feature] - 1  # its feature's bin for missing values
        self._is_level = np.array([feature.levels > 0 for feature in setup.features])[self._feature]
        self._has_values = np.arange(starts[-1]) != self._missing

    def grow(self, ask: Ask) -> Tree:
        splits: list[tuple[int, int, int, int]] = []
        gains: list[float] = []
        histograms = self._ask_histograms(ask, splits, [0])  # of the leaves that may still be split
        totals = [histograms[0][:, : self._starts[1]].sum(axis=1)]  # of each node; any one feature has all rows
        for depth in range(1, self._step.depth + 1):
            siblings = {}  # for each smaller child: the larger one, and their parent's histogram
            for node, histogram in sorted(histograms.items()):
                split = self._find_best_split(histogram, totals[node])
                if not split:
                    continue
                splits.append((node, split.feature, split.bin, int(split.missing_left)))
                gains.append(split.gain)
                children = len(totals), len(totals) + 1
                totals += [split.left, totals[node] - split.left]
                small, large = sorted(children, key=lambda child: int(totals[child][ROWS]))
                if depth < self._step.depth and totals[large][ROWS] >= 2 * self._min_examples:
                    siblings[small] = large, histogram
            histograms = self._ask_histograms(ask, splits, list(siblings))
            histograms |= {large: parent - histograms[small] for small, (large, parent) in siblings.items()}
        # Each node's value is a Newton step, shrunk by the learning rate.
        gradients, hessians = self._to_floats(np.array(totals).T)
        values = -self._step.learning_rate * gradients / (hessians + self._step.l2)
        return Tree(_array(splits), values.astype(np.float32), np.array(gains), hessians)

    def _ask_histograms(self, ask: Ask, splits: Sequence[Sequence[int]], nodes: Sequence[int]) -> dict[int, Integers]:
        at_once = max(1, MAX_ANSWER_VALUES // (3 * len(self._feature)))
        histograms: dict[int, Integers] = {}
        for start in range(0, len(nodes), at_once):
            batch = nodes[start : start + at_once]
            histograms.update(zip(batch, ask(_array(splits), batch), strict=True))
        return histograms

    def _find_best_split(self, histogram: Integers, total: Integers) -> Split | None:
        """Scores a split after every bin of every feature at once. Returns None if none gains enough."""
        if total[ROWS] < 2 * self._min_examples:
            return None
        # A running sum that starts again at each feature's first bin.
        running = np.cumsum(histogram, axis=1)
        up_to = running - (running - histogram).take(self._first, axis=1)
        missing = histogram.take(self._missing, axis=1)
        # The left child of each candidate: first with a number's missing values on the right, then on the left.
        # A level's indicator is 0 where the value is missing, so those rows stay with the other levels.
        lefts = [np.where(self._is_level, total[:, None] - histogram, up_to)]
        allowed = [self._has_values]
        if missing[ROWS].any():
            lefts.append(up_to + missing)
            allowed.append(self._has_values & ~self._is_level)
        left = np.concatenate(lefts, axis=1)
        scores = np.where(np.concatenate(allowed), self._score(left) + self._score(total[:, None] - left), -np.inf)
        best = int(np.argmax(scores))
        unsplit = float(self._score(total[:, None])[0])
        if scores[best] == -np.inf or scores[best] - unsplit <= max(self._step.min_gain, unsplit * ROUNDING):
            return None
        missing_left, column = divmod(best, len(self._feature))
        if self._is_level[column]:
            missing_left = True
        elif not missing[ROWS, column]:  # none is missing here: later ones go with the majority
            missing_left = 2 * left[ROWS, best] >= total[ROWS]
        split_bin = column - int(self._first[column])
        gain = float(scores[best]) - unsplit
        return Split(int(self._feature[column]), split_bin, bool(missing_left), gain, left[:, best].copy())

    def _score(self, sums: Integers) -> NDArray[np.float64]:
        """Returns how much each leaf would lower the loss, times two; -inf if it is too small to be one."""
        gradients, hessians = self._to_floats(sums)
        large = (sums[ROWS] >= self._min_examples) & (hessians >= self._step.min_child_weight)
        scores = np.full(len(large), -np.inf)
        np.divide(gradients**2, hessians + self._step.l2, out=scores, where=large)
        return scores

    def _to_floats(self, sums: Integers) -> tuple[NDArray[np.float64], NDArray[np.float64]]:
        return sums[GRADIENTS] * self._units[0], sums[HESSIANS] * self._units[1]


def _array(splits: Sequence[Sequence[int]]) -> Integers:
    return np.array(splits, np.int64).reshape(-1, 4)
