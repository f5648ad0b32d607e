"""What an algorithm adds to the gradients of a client's training, beside the proximal term of the parameter ``mu``.

`umbel.Proximal` and the adapter for torch apply the additions.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any


@dataclass
class GradientAdditions:
    """What an algorithm asks a client to add to its gradients, and a record of whether the client did.

    Attributes:
        anchor: The model towards which the proximal term pulls, as arrays by name. None means the received model.
        correction: What is added to each gradient, as arrays by name.
        plain_rate: The learning rate, if the algorithm is correct only for plain SGD.
        used: Whether the client's code has read the additions.
        after_step: A function that gets the tensors after each step, and returns whether it has written to them.
        corrected: The names of the tensors whose gradients have received their ``correction``.
    """

    anchor: Mapping[str, Any] | None = None
    correction: Mapping[str, Any] | None = None
    plain_rate: float | None = None
    used: bool = False
    after_step: Callable[[Mapping[str, Any]], bool] | None = None
    corrected: set[str] = field(default_factory=set)

    @property
    def uncorrected(self) -> set[str]:
        return set(self.correction or ()) - self.corrected

    @property
    def needed(self) -> bool:
        return self.anchor is not None or self.correction is not None
