"""Keeps a silo's binned rows and their margins. This is a cache, which can be rebuilt from the setup and the trees.

A row's margin is the model's raw prediction for it: the base value plus the row's leaf value in each tree.
"""

from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from umbel.analytics.trees.model import BoostingSetup, Integers, digest_after
from umbel.analytics.trees.objective import SCORE_BINS, Floats, Objective, chunks, score_counts
from umbel.analytics.trees.rows import TreeRows

Rows = NDArray[np.intp]
Packed = NDArray[np.complex128]
# A packed sum covers at most CHUNK rows. That is fewer than COUNT_RADIX, so the row count never carries into the
# hessian, and both parts of the complex number stay integers below 2^53, which float64 holds exactly.
COUNT_RADIX = 1 << 15
CHUNK = 1 << 14


def _pack_derivatives(gradients: Floats, hessians: Floats, *, out: Packed) -> None:
    """Packs each row's gradient, hessian and a count of 1 into a complex number, so that one addition sums all three.

    The real part is the gradient, and the imaginary part is ``hessian * COUNT_RADIX + count``. Gradients and hessians
    are whole numbers.
    """
    out.real = gradients
    out.imag = hessians * COUNT_RADIX + 1


def _unpack_sums(packed: Packed) -> tuple[Integers, Integers, Integers]:
    """Splits sums of packed derivatives into gradient sums, hessian sums and row counts."""
    hessians, counts = np.divmod(packed.imag.astype(np.int64), COUNT_RADIX)
    return packed.real.astype(np.int64), hessians, counts


class Learner:
    """A silo's binned rows, with their margins under the trees so far.

    Attributes:
        digests: The model's digest after each boosting round, beginning with the setup alone.
    """

    def __init__(self, sample: TreeRows, setup: BoostingSetup) -> None:
        self.setup = setup
        self._training = sample.training
        self._objective = Objective(sample.levels[sample.step.target], setup.scale)
        self._bins = np.empty((sample.rows, len(setup.features)), np.uint8)
        self._target = np.empty(sample.rows)
        for rows, batch in sample.batches(sample.features):
            self._bins[rows] = np.array([feature.binned(batch[feature.name]) for feature in setup.features]).T
            self._target[rows] = batch[sample.step.target]
        self._margins = np.full((self._objective.outputs, sample.rows), setup.base)
        self._derivatives = np.empty(sample.rows, np.complex128)
        self._derivatives_of: tuple[str, int] | None = None  # a model's digest, and an output
        self._splits: list[list[int]] = []
        self._leaves: dict[int, Rows] = {0: np.arange(sample.rows)}
        self.digests = [setup.digest]

    def histograms(self, output: int, splits: Integers, nodes: Sequence[int]) -> Integers:
        """Returns the sums of gradients, hessians and rows in each bin, for leaves of the growing tree."""
        self._update_derivatives(output)
        leaves = self._leaves_of(splits)
        starts = self.setup.starts.tolist()
        histograms = np.zeros((len(nodes), 3, starts[-1]), np.int64)
        for sums, node in zip(histograms, nodes, strict=True):
            rows = leaves[node][self._training[leaves[node]]]
            for part in chunks(len(rows), CHUNK):
                sums += _unpack_sums(self._packed_sums(rows[part], starts))
        return histograms

    def add(self, trees: Sequence[Mapping[str, NDArray[Any]]]) -> None:
        """Adds the trees of one boosting round."""
        for margins, tree in zip(self._margins, trees, strict=True):
            for node, rows in self._leaves_of(tree["splits"]).items():
                margins[rows] += float(tree["values"][node])
        self.digests.append(digest_after(self.digests[-1], trees))

    def scores(self) -> dict[str, Integers]:
        """Returns the loss, and for two classes the histograms of margins.

        In both arrays, index 0 is for the training rows and index 1 for the held-out rows.
        """
        is_binary = self._objective.classes == 2
        loss = np.zeros((2, 2), np.int64)
        counts = np.zeros((2, 2, SCORE_BINS if is_binary else 0), np.int64)
        for part in chunks(len(self._target)):
            for group, chosen in enumerate((self._training[part], ~self._training[part])):
                margins = self._margins[:, part].compress(chosen, axis=1)
                target = self._target[part][chosen]
                loss[group] += self._objective.loss(margins, target)
                counts[group] += score_counts(margins, target) if is_binary else 0
        return {"loss": loss, "margins": counts}

    def _packed_sums(self, rows: Rows, starts: Sequence[int]) -> Packed:
        """Sums the rows' packed derivatives per bin. Each feature's bins begin at its index in ``starts``."""
        packed = np.zeros(starts[-1], np.complex128)
        derivatives = self._derivatives[rows]
        for start, bins in zip(starts, self._bins.take(rows, axis=0).T, strict=False):
            np.add.at(packed[start:], bins.astype(np.intp), derivatives)
        return packed

    def _update_derivatives(self, output: int) -> None:
        if self._derivatives_of == (self.digests[-1], output):
            return
        for part in chunks(len(self._target)):
            gradients, hessians = self._objective.derivatives(self._margins[:, part], self._target[part], output)
            _pack_derivatives(gradients, hessians, out=self._derivatives[part])
        self._derivatives_of = (self.digests[-1], output)

    def _leaves_of(self, splits: Integers) -> dict[int, Rows]:
        """Returns the rows of each leaf. Reuses the last call's result if the tree has only grown since."""
        wanted = splits.tolist()
        if wanted[: len(self._splits)] != self._splits:
            self._splits = []
            self._leaves = {0: np.arange(len(self._target))}
        for index in range(len(self._splits), len(wanted)):
            node, feature, split_bin, missing_left = wanted[index]
            rows = self._leaves[node]
            left = self.setup.features[feature].goes_left(split_bin, missing_left).take(self._bins[:, feature][rows])
            self._leaves |= {2 * index + 1: rows.compress(left), 2 * index + 2: rows.compress(~left)}
            del self._leaves[node]
            self._splits.append(wanted[index])
        return self._leaves
