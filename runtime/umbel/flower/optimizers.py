"""Flower's variants of the adaptive server optimizers, so that an app keeps its numbers.

Umbel's own follow Reddi et al. 2021, where the second moment starts at τ². In Flower it starts at zero, and FedAdam
corrects its bias as if it were one round further.
"""

from collections.abc import Mapping
from typing import ClassVar

from umbel.aggregation.strategy import Aggregate
from umbel.algorithms import adaptive

Defaults = Mapping[str, float | None]

COMMON: Defaults = {"serverLearningRate": None, "beta1": None, "tau": None, "biasCorrection": 0.0}


class _FromZero(adaptive.Adaptive):
    """An adaptive server optimizer whose moments start at zero."""

    def initial(self) -> dict[str, float]:
        return dict.fromkeys(super().initial(), 0.0)


class FedAdagrad(_FromZero, adaptive.FedAdagrad):
    """The variant of FedAdagrad that Flower has."""

    defaults: ClassVar[Defaults] = COMMON


class FedYogi(_FromZero, adaptive.FedYogi):
    """The variant of FedYogi that Flower has."""

    defaults: ClassVar[Defaults] = {**COMMON, "beta2": None}


class FedAdam(_FromZero, adaptive.FedAdam):
    """The variant of FedAdam that Flower has."""

    defaults: ClassVar[Defaults] = {**COMMON, "beta2": None, "biasCorrection": 1.0}

    def begin_step(self, aggregate: Aggregate, trained: int) -> None:
        self._steps = max(self._steps, 1)
        super().begin_step(aggregate, trained)
