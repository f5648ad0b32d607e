"""Byzantine-robust strategies: a few faulty or hostile silos cannot spoil the model. All silos weigh the same."""

import numpy as np

from umbel.aggregation.single_updates import SingleUpdates, SingleUpdateStrategy
from umbel.aggregation.strategy import Floats
from umbel.algorithms.fedavg import FedAvg


class Median(FedAvg, SingleUpdateStrategy):
    """A strategy that adds η times the median of each component to the model (Yin 2018, arXiv 1803.01498)."""

    def combine(self, values: Floats) -> Floats:
        count = len(values)
        ordered = np.sort(values, axis=0)  # `np.median` partitions, which is slower for so few rows
        return np.asarray(ordered[(count - 1) // 2 : count // 2 + 1].mean(axis=0))


class TrimmedMean(FedAvg, SingleUpdateStrategy):
    """A strategy that adds η times the trimmed mean of each component to the model (Yin 2018).

    The strategy parameter ``trim`` is the share of the values that is dropped at each end.
    """

    def combine(self, values: Floats) -> Floats:
        cut = int(self.parameters["trim"] * len(values))
        return np.asarray(np.sort(values, axis=0)[cut : len(values) - cut].mean(axis=0))


class Krum(FedAvg, SingleUpdateStrategy):
    """A strategy that adds η times the update with the lowest score to the model (Blanchard 2017, arXiv 1703.02757).

    An update's score is the sum of its n − ``faulty`` − 2 smallest squared distances to the others. MultiKrum takes the
    mean of the ``kept`` updates with the lowest scores. Buffers have other units than weights, so they do not enter the
    score. They are clipped instead.
    """

    def outliers(self) -> int:
        return int(self.parameters["faulty"])

    def select(self, updates: SingleUpdates) -> list[int]:
        """Digests order equal scores and the result, since the order of arrival must not change a bit of the model."""
        members = updates.members
        distances = np.zeros((members, members))
        for values in updates.trained_blocks():
            for row in range(members):  # squares of differences: a difference of squares could be negative
                distances[row] += np.square(values - values[row]).sum(axis=1)
        distances[np.diag_indices(members)] = np.inf
        nearest = np.sort(distances, axis=1)[:, : max(1, members - int(self.parameters["faulty"]) - 2)]
        scores = nearest.sum(axis=1)
        digests = updates.digests()
        order = sorted(range(members), key=lambda row: (scores[row], digests[row]))
        return sorted(order[: int(self.parameters.get("kept", 1))], key=digests.__getitem__)

    def combine(self, values: Floats) -> Floats:
        return np.asarray(values.mean(axis=0))
