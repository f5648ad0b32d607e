"""The next model is the old one plus what the strategy returns."""

import numpy as np
import pytest

from umbel.aggregation.accumulator import Accumulator
from umbel.aggregation.next_model import next_model
from umbel.aggregation.strategy import Aggregate, Floats
from umbel.algorithms.fedavg import FedAvg
from umbel.tensors.layout import Layout


class Momentum(FedAvg):
    """A user's strategy whose step is a view of its own state."""

    velocity: Floats

    def step(self, aggregate: Aggregate, mean: Floats, where: slice) -> Floats:
        self.velocity[where] = 0.5 * self.velocity[where] + mean
        return self.velocity[where]


@pytest.mark.parametrize("dtype", ["float32", "bfloat16"])
def test_a_strategy_may_return_its_own_state(dtype: str) -> None:
    layout = Layout.build([("w", dtype, (3,), False)])
    weights = np.full(3, 10, dtype)
    model = weights.view(np.uint8)
    masters = {dtype: weights.astype(np.float32)} if dtype == "bfloat16" else {}
    strategy, sums = Momentum({"serverLearningRate": 1.0}), Accumulator(layout)
    strategy.velocity = np.zeros(3)
    for _ in range(2):
        sums.reset(weight_bound=1, trained_bound=1024)
        sums.fold(np.ones(3, dtype).view(np.uint8), 1)
        next_model(model, layout, sums, strategy, Aggregate(1, 1, {}), model, masters)
    assert weights.tolist() == [10 + 1 + 1.5] * 3
    assert strategy.velocity.tolist() == [1.5] * 3
