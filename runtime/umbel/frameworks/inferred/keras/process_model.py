"""Holds the Keras model that the silos of one process share."""

from copy import deepcopy
from typing import Any

from umbel.frameworks.inferred.keras import keras_trainable
from umbel.frameworks.inferred.keras.other_optimizers import OtherOptimizers, value_of


class ProcessModel:
    """The only model of this process, once a client has needed it, and its optimizers and flags as they were made.

    Clients that are copied for several silos share it. To make another takes long, and Keras would number its layers
    differently.
    """

    def __init__(self, train: Any, shared: bool) -> None:
        self.model: Any = None
        self.optimizer: Any = None
        self.first: list[Any] = []
        self.others: OtherOptimizers
        self.trainable: Any = None
        self.unpooled: set[str] = set()  # for the next training to store, because an evaluation commits nothing
        self.has_evaluated = False
        self._train = train
        self._shared = shared

    def __deepcopy__(self, memo: dict[int, Any]) -> ProcessModel:
        if self._shared:
            return self
        duplicate = ProcessModel(self._train, shared=False)
        if self.model is not None:
            duplicate.hold(deepcopy(self.model, memo))
        return duplicate

    def hold(self, model: Any) -> None:
        self.model = model
        self.optimizer = getattr(model, "optimizer", None)
        if self.optimizer is not None:
            self.optimizer.build(model.trainable_variables)
        self.first = [value_of(v) for v in getattr(self.optimizer, "variables", ())]
        self.others = OtherOptimizers(model, self._train)
        self.trainable = keras_trainable.flags(model)

    def reset_optimizer(self) -> None:
        """Resets the optimizer, unless the user's code compiles the model with another in each round."""
        if self.optimizer is not None and self.model.optimizer is self.optimizer:
            for variable, value in zip(self.optimizer.variables, self.first, strict=True):
                variable.assign(value)
