"""What an algorithm adds to the gradients of a client's training, beside the proximal term of the parameter ``mu``.

`umbel.Proximal` and the adapter for torch apply the terms.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any


@dataclass
class GradientTerms:
    """``anchor``: the model towards which the proximal term pulls; None: the received one. ``correction``: what is
    added to each gradient. Both are arrays by name. ``plain_rate``: the learning rate, if the algorithm is right only
    for plain SGD. ``used``: whether the client's code has read the terms. ``after_step``: gets the
    tensors after each step, and returns whether it has written to them. ``corrected``: the names of the tensors
    whose gradients have got their ``correction``."""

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
