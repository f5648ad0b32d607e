"""The base class of strategies with arrays that are kept from round to round and survive a restart."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Mapping
from typing import Any

import numpy as np
from numpy.typing import NDArray

from umbel.aggregation.strategy import Aggregate, Floats, StrategyError
from umbel.algorithms.fedavg import FedAvg


class Stateful(FedAvg):
    """A strategy that averages as FedAvg does, and keeps float64 arrays with one value for each trained component."""

    def __init__(self, parameters: Mapping[str, float], weighting: str = "Examples") -> None:
        super().__init__(parameters, weighting)
        self.arrays: dict[str, Floats] = {}

    @abstractmethod
    def initial(self) -> dict[str, float]:
        """Returns the initial value of each array, by the array's name."""

    def begin_step(self, aggregate: Aggregate, trained: int) -> None:
        if not self.arrays:
            self.arrays = {name: np.full(trained, value) for name, value in self.initial().items()}

    def state(self) -> dict[str, NDArray[Any]]:
        return dict(self.arrays)

    def restore(self, state: Mapping[str, NDArray[Any]]) -> None:
        if state and set(state) != set(self.initial()):
            raise StrategyError(f"the checkpoint's arrays {sorted(state)} are not those of {type(self).__name__}")
        self.arrays = {name: np.array(array, dtype=np.float64) for name, array in state.items()}
