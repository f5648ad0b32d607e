"""FedAsync (Xie 2019, arXiv 1903.03934) moves the model after every single update, wherever the client began.

If the model is x when client k sends x_k, and has changed s times since the client got it, then

    x ← x + η·(1 + s)^−a·(x_k − x).

The round engine does it in buffered mode with rounds of one update.
"""

import numpy as np

from umbel.aggregation.single_updates import RebasingStrategy
from umbel.aggregation.strategy import Floats
from umbel.algorithms.fedavg import FedAvg


class FedAsync(FedAvg, RebasingStrategy):
    """The strategy that applies each update on its own, with less weight the staler it is."""

    def combine(self, values: Floats) -> Floats:
        return np.asarray(values[0])

    def rebased(self, update: Floats, behind: Floats | float, staleness: int) -> Floats:
        return (update + behind) * float((1 + staleness) ** -self.parameters["a"])
