"""The limits that one call of `fit` has to keep under DP-SGD, and the metrics that `evaluate` may release."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field

from umbel.privacy.rdp_accountant import Allowance


@dataclass(slots=True)
class DpSgd:
    """The settings of DP-SGD for one call of the user's code.

    ``clip``: the bound for the norm of one example's gradient. ``limits``: the call may cost at most each of these.
    ``secret``: False in a simulation, whose noise and batches follow the seed. ``tight``: see `Noise.tight`.
    ``declared_loss``: the site demands Umbel's own loop. ``persons``: the protected unit is a person. ``metrics``:
    the ranges of those that the job releases.

    The adapter sets ``noise_multiplier`` once it has made sure that all of the call's training is DP-SGD with that
    noise. Otherwise the result is not sent.
    """

    clip: float
    limits: Sequence[Allowance]
    secret: bool = True
    noise_multiplier: float | None = None
    tight: Callable[[float, int], float] | None = None
    declared_loss: bool = False
    persons: bool = False
    metrics: Mapping[str, Sequence[float]] = field(default_factory=dict)
