"""What the client adds to its gradients for FedProx, and for algorithms such as SCAFFOLD and Ditto.

FedProx (Li et al. 2020, arXiv 1812.06127) adds the gradient of (μ/2)·‖w − x‖², which keeps the weights w near the
received model x: w ← w − lr·(∇F(w) + μ·(w − x)).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import numpy as np

from umbel.sdk.context import Context
from umbel.sdk.many import Cohort
from umbel.tensors.layout import Array, is_float


class Proximal:
    """Create it at the beginning of `Client.fit` (or ``fit_many``), before any parameter changes, because it copies
    them.

    ``mu`` is the job's ``strategy.parameters.mu``. If the job has none, it is 0, and so is every gradient, unless the
    strategy has another term. ``active`` tells whether there is any.
    """

    def __init__(self, parameters: Mapping[str, Array], ctx: Context | Cohort) -> None:
        self.mu = float(ctx.strategy_parameters.get("mu", 0.0))
        terms = ctx._terms
        terms.used = True
        self._correction = terms.correction or {}
        self._corrected = terms.corrected
        self.active = bool(self.mu or self._correction)
        trained = [name for name, array in parameters.items() if is_float(array.dtype)] if self.mu else []
        source = parameters if terms.anchor is None else terms.anchor
        self._received: dict[str, Any] = {name: source[name].copy() for name in trained if name in source}

    def gradient(self, name: str, value: Any) -> Any:
        """Returns what to add to the gradient of one tensor before each step: μ·(w − x). Returns 0.0 for a tensor that
        is not trained."""
        term = self._correction.get(name, 0.0)
        self._corrected.add(name)
        if name in self._received:
            term = term + self.mu * (np.asarray(value) - self._received[name])
        return term

    def loss(self, parameters: Mapping[str, Any]) -> float:
        """Returns (μ/2)·‖w − x‖² over all tensors, for a client that reports the whole objective."""
        total = 0.0
        for name, received in self._received.items():
            difference = np.ravel(np.asarray(parameters[name]) - received).astype(np.float64)
            total += float(difference @ difference)
        return self.mu / 2.0 * total
