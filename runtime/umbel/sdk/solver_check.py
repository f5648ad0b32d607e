"""Compares a silo's optimizer with the one that FedNova assumes.

The server divides each update by the total weight of its gradients, which it derives from the number of steps and from
the strategy's parameters. With another optimizer, the job still trains, but silos with more steps get the wrong weight.
"""

import math
from collections.abc import Hashable
from typing import NamedTuple

from umbel.manifest import strategies
from umbel.manifest.traits import Trait
from umbel.sdk.context import Context, call_of
from umbel.sdk.reported_metrics import Remark

UNSEEN_STEPS = Remark(
    "unseen steps",
    "FedNova counts each call of `train` as one step here, and equals FedAvg if it does so in all silos; if `train` "
    "takes more steps, loop over its batches or call `ctx.progress(done, planned)`",
)


class SolverSettings(NamedTuple):
    """An optimizer's settings at one step. ``at_rest`` is true if it has gathered no momentum yet."""

    kind: str
    rate: float = 0.0
    momentum: float = 0.0
    nesterov: bool = False
    at_rest: bool = True


def is_normalized(ctx: Context) -> bool:
    return strategies.has(ctx.strategy, Trait.DECLARED_SOLVER)


class SolverCheck:
    """A check of one round's optimizer steps, which gives a notice for the first that FedNova does not expect."""

    def __init__(self, ctx: Context) -> None:
        self._parameters = ctx.strategy_parameters
        self._report = call_of(ctx).report
        self._first_rates: dict[Hashable, float] = {}
        self.active = is_normalized(ctx)

    def observe(self, settings: SolverSettings, group: Hashable = None) -> None:
        """Checks one step. ``group`` identifies the weights that it trains, which may have a rate of their own."""
        if self.active:
            fault = self._fault(settings, group)
            if fault:
                text = f"FedNova misweights silos that take unequal numbers of steps, because {fault}"
                self._report.add(Remark("local solver", text))
                self.active = False
        self._first_rates.setdefault(group, settings.rate)

    def _fault(self, settings: SolverSettings, group: Hashable) -> str:
        if settings.kind != "SGD" or (settings.nesterov and settings.momentum):
            found = "Nesterov momentum" if settings.kind == "SGD" else settings.kind
            return f"the training uses {found}; use SGD, with or without ordinary momentum"
        used = {"momentum": settings.momentum}
        if self._parameters.get("mu"):
            used["clientLearningRate"] = settings.rate
        for name, value in used.items():
            declared = self._parameters.get(name, 0.0)
            if not math.isclose(value, declared, rel_tol=1e-6):
                remedy = f"set spec.strategy.parameters.{name} to {value:g}"
                return f"its {name}, {declared:g}, is not the optimizer's; {remedy}"
        if settings.rate != self._first_rates.get(group, settings.rate):
            return "the learning rate changes within a round; change it only between rounds"
        is_first = group not in self._first_rates
        if settings.momentum and settings.at_rest != is_first:
            found = "is left over from the previous round" if is_first else "restarts within a round"
            return f"the momentum {found}; create the optimizer once in each round, or train without momentum"
        return ""
