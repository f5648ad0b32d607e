"""Gives a Normalization layer that `train` adapts the mean and variance of the pooled data.

The mean of the silos' variances lacks the spread between their means. So the model has one more buffer for the layer.
Its rows are the number of rounds that it has seen, the silo's share of the examples, and that share times the silo's
mean, its square, and the variance. They are running means over the rounds, so a silo that joins late still counts.
"""

import contextlib
import math
from collections.abc import Iterator, Mapping
from typing import Any

import keras
import numpy as np

from umbel.common.contracts import failure_codes
from umbel.frameworks.inferred.keras.other_optimizers import value_of
from umbel.sdk.context import Context, call_of
from umbel.sdk.reported_metrics import Remark
from umbel.tensors.layout import matches

FIXED = (
    "write Normalization(mean=…, variance=…) with the same values in all silos, or list the layer in "
    "spec.model.localParameters"
)
NOT_POOLED = Remark(
    "adapted",
    f"`train` changes a Normalization layer; {FIXED}",
    failure_codes.STATISTICS_NOT_POOLED,
)
IN_EVALUATE = Remark(
    "adapted in evaluate",
    "it adapts a Normalization layer, so each silo uses its own statistics, and the model has only their mean; list "
    "the layer in spec.model.localParameters, or adapt it only in `train` to get the statistics of the pooled data",
)
UNEVEN = Remark(
    "adapted unevenly",
    "a Normalization layer weights the silos by how often they send statistics, and this silo has not sent them "
    f"exactly once per round, so the layer's values can be far from the pooled data's; {FIXED}",
)
CHANGING = Remark(
    "adapted again",
    "`train` adapts a Normalization layer to different values than before, and the layer gets the statistics of all "
    f"rounds together; call layer.adapt(…) with all of the silo's inputs, or {FIXED}",
)


def normalizations(model: Any, weights: Mapping[str, Any]) -> list[PooledNormalization]:
    """Returns the model's Normalization layers that can be adapted.

    Args:
        weights: The model's variables by name.
    """
    names = {id(variable): name for name, variable in weights.items()}
    layers = [layer for layer in model._flatten_layers() if isinstance(layer, keras.layers.Normalization)]
    return [PooledNormalization(layer, names) for layer in layers if layer.weights]


class PooledNormalization:
    """A Normalization layer, with the names that its mean, its variance and its buffer have in the model."""

    def __init__(self, layer: Any, names: Mapping[int, str]) -> None:
        self.layer = layer
        self._variables = {names[id(variable)]: variable for variable in (layer.adapt_mean, layer.adapt_variance)}
        self.buffer = f"{names[id(layer.adapt_mean)]}_pooled"
        self.unpooled = f"{self.buffer}/off"  # is in the silo's state once `evaluate` has adapted the layer
        self.shape = (5, *layer.adapt_mean.shape)

    def is_shared(self, ctx: Context) -> bool:
        """Whether the layer's statistics travel. A private layer has nothing to pool."""
        return not any(matches(name, call_of(ctx).local_parameters) for name in self._variables)

    def replaces_own(self, received: Mapping[str, Any], round_: int) -> bool:
        """Whether silos have sent statistics in earlier rounds of this job."""
        return 0 < self._rounds(received) < round_

    def differs_from_own(self, received: Mapping[str, Any], state: Mapping[str, Any], round_: int) -> bool:
        """Whether this round would train with other statistics than the silo has measured."""
        if self.unpooled in state or not self.replaces_own(received, round_):
            return False
        pooled = list(self.pooled(received, round_).values())
        return self.buffer not in state or not np.allclose(pooled, state[self.buffer], rtol=1e-6, atol=0)

    def values(self) -> Any:
        """Returns the mean and the variance that the layer has now."""
        return np.array([value_of(variable) for variable in self._variables.values()], np.float64)

    def pooled(self, arrays: Mapping[str, Any], training_round: int = 0) -> dict[str, Any]:
        """Returns what replaces a model's mean and variance. After the first round, those are only the means of the
        silos' own. Later, they are the values with which the weights were trained, so only a training replaces them."""
        if self._rounds(arrays) != 1 and not self.replaces_own(arrays, training_round):
            return {}
        mean, square, within = arrays[self.buffer][2:] / arrays[self.buffer][1]
        return dict(zip(self._variables, (mean, within + np.maximum(square - mean**2, 0)), strict=True))

    @contextlib.contextmanager
    def collecting(self, received: Mapping[str, Any], state: dict[str, Any], ctx: Context) -> Iterator[None]:
        """Intercepts ``adapt`` during one round's training. Once the silos have sent statistics, it only measures."""
        expected = self.values()
        last = f"{self.buffer}/round"
        in_turn = state.get(last, ctx.round - 1) == ctx.round - 1 and self.buffer in state
        if not in_turn and self.replaces_own(received, ctx.round) and self.unpooled not in state:
            call_of(ctx).report.add(UNEVEN)

        def adapt(*arguments: Any, **named: Any) -> None:
            type(self.layer).adapt(self.layer, *arguments, **named)
            own = self.values()
            if not np.allclose(own, state.get(self.buffer, own), rtol=1e-3, atol=1e-6):
                call_of(ctx).report.add(CHANGING)
            state[self.buffer] = own
            if self.unpooled in state or not self.replaces_own(received, ctx.round):
                expected[:] = own
            for variable, value in zip(self._variables.values(), expected, strict=True):
                variable.assign(value)
            self.layer.finalize_state()

        shared = self.is_shared(ctx)
        if shared and self.buffer in received and not call_of(ctx).single_updates:
            vars(self.layer)["adapt"] = adapt
        try:
            yield
        finally:
            vars(self.layer).pop("adapt", None)
        if self.buffer in state:
            state[last] = np.array(ctx.round)
        if shared and not np.array_equal(self.values(), expected):
            call_of(ctx).report.add(NOT_POOLED)

    def contribution(self, received: Mapping[str, Any], state: Mapping[str, Any], round_: int, factor: float) -> Any:
        """Returns the statistics buffer that the silo sends.

        Args:
            factor: The silo's example count, divided by its weight in the server's mean.
        """
        rounds = self._rounds(received)
        rows = np.array(received[self.buffer])
        if rounds >= round_:  # they came with the initial model, from another job's data
            rounds = 0
            rows = np.zeros(self.shape)
        if self.buffer in state:
            mean, variance = state[self.buffer]
            rows[1:] += (np.array([np.ones_like(mean), mean, mean**2, variance]) * factor - rows[1:]) / (rounds + 1)
        rows[0] = rounds + 1 if rows[1].any() else 0
        return rows

    def _rounds(self, arrays: Mapping[str, Any]) -> int:
        """Returns how many rounds have contributed statistics.

        The first count is a fraction if only some of the silos have adapted the layer.
        """
        return math.ceil(arrays[self.buffer].flat[0] - 1e-4) if self.buffer in arrays else 0
