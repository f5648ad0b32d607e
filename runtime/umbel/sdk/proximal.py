"""What the client adds to its gradients for FedProx, and for algorithms such as SCAFFOLD and Ditto.

FedProx (Li et al. 2020, arXiv 1812.06127) adds the gradient of (μ/2)·‖w − x‖², which keeps the weights w near the
received model x: w ← w − lr·(∇F(w) + μ·(w − x)).
"""

from collections.abc import Mapping
from typing import Any

import numpy as np

from umbel.sdk.context import Context, call_of
from umbel.sdk.many import Cohort
from umbel.tensors.layout import Array, is_float


class Proximal:
    """The term that FedProx, SCAFFOLD, Ditto and similar algorithms add to a client's gradients.

    Only a `Client` of your own needs it; the PyTorch adapters add the term themselves. Create it at the beginning of
    `Client.fit` or ``fit_many``, before any parameter changes, because it copies the parameters.

    Args:
        parameters: The model that the client has received.
        ctx: The context of this call.

    Attributes:
        mu: The job's ``strategy.parameters.mu``, or 0 if it has none.
        active: Whether the strategy has any term. If not, every `gradient` is 0.

    Example:
        >>> ctx = umbel.Context(strategy="FedProx", strategy_parameters={"mu": 0.5})
        >>> parameters = {"weight": np.array([1.0, 1.0])}
        >>> proximal = umbel.Proximal(parameters, ctx)
        >>> parameters["weight"] += [2.0, -4.0]  # training moves the weights
        >>> proximal.gradient("weight", parameters["weight"]).tolist()
        [1.0, -2.0]
    """

    def __init__(self, parameters: Mapping[str, Array], ctx: Context | Cohort) -> None:
        self.mu = float(ctx.strategy_parameters.get("mu", 0.0))
        additions = call_of(ctx).gradient_additions if isinstance(ctx, Context) else ctx._gradient_additions
        additions.used = True
        self._correction = additions.correction or {}
        self._corrected = additions.corrected
        self.active = bool(self.mu or self._correction)
        trained = [name for name, array in parameters.items() if is_float(array.dtype)] if self.mu else []
        source = parameters if additions.anchor is None else additions.anchor
        self._received: dict[str, Any] = {name: source[name].copy() for name in trained if name in source}

    def gradient(self, name: str, value: Any) -> Any:
        """Returns what to add to the gradient of one tensor before each step, or 0.0 if the tensor is not trained.

        For FedProx that is μ·(w − x), where w is the tensor's current value and x the received one.

        Args:
            name: The tensor's name.
            value: Its current value.
        """
        term = self._correction.get(name, 0.0)
        self._corrected.add(name)
        if name in self._received:
            term = term + self.mu * (np.asarray(value) - self._received[name])
        return term

    def loss(self, parameters: Mapping[str, Any]) -> float:
        """Returns (μ/2)·‖w − x‖² over all tensors, for a client that reports the whole objective.

        Args:
            parameters: The current model, as arrays by name.
        """
        total = 0.0
        for name, received in self._received.items():
            difference = np.ravel(np.asarray(parameters[name]) - received).astype(np.float64)
            total += float(difference @ difference)
        return self.mu / 2.0 * total
