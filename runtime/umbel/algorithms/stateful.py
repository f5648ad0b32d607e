"""The base class of strategies with arrays that are kept from round to round and survive a restart."""

from abc import abstractmethod
from collections.abc import Collection, Mapping
from typing import Any

import numpy as np
from numpy.typing import NDArray

from umbel.aggregation.strategy import Aggregate, Floats, StrategyError
from umbel.algorithms.fedavg import FedAvg
from umbel.tensors.layout import Allocate


class Stateful(FedAvg):
    """A strategy that averages as FedAvg does, and keeps float64 arrays with one value for each trained component."""

    def __init__(self, parameters: Mapping[str, float], weighting: str = "Examples") -> None:
        super().__init__(parameters, weighting)
        self.arrays: dict[str, Floats] = {}
        self._reserved: dict[str, Floats] = {}

    @abstractmethod
    def initial(self) -> dict[str, float]:
        """Returns the initial value of each array, by the array's name."""

    def reserve(self, trained: int, allocate: Allocate) -> Collection[str]:
        """Gets the memory for the arrays from ``allocate``, unless it has done so before. Returns their names."""
        self._reserved = self._reserved or {name: allocate(8 * trained).view(np.float64) for name in self.initial()}
        return self._reserved.keys()

    def _copy_into_reserved(self, name: str, values: NDArray[Any]) -> Floats:
        """Returns a writable array with these values: the reserved one, or else ``values`` itself if possible."""
        if name not in self._reserved:
            return np.require(values, np.float64, "W")
        self._reserved[name][:] = values
        return self._reserved[name]

    def begin_step(self, aggregate: Aggregate, trained: int) -> None:
        if not self.arrays:
            self.arrays = {
                name: self._copy_into_reserved(name, np.broadcast_to(value, trained))
                for name, value in self.initial().items()
            }

    def state(self) -> dict[str, NDArray[Any]]:
        return dict(self.arrays)

    def restore(self, state: Mapping[str, NDArray[Any]]) -> None:
        """Takes writable arrays over without a copy, which would double their memory at a restart."""
        if state and set(state) != set(self.initial()):
            raise StrategyError(f"the checkpoint's arrays {sorted(state)} do not match {type(self).__name__}")
        self.arrays = {name: self._copy_into_reserved(name, array) for name, array in state.items()}
