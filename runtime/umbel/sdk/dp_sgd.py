"""What one call of `fit` has to keep to under DP-SGD, and what `evaluate` may release."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from umbel.privacy import counts
from umbel.privacy.budget import Allowance
from umbel.sdk.pooled import Floats, Pooled


@dataclass(slots=True)
class DpSgd:
    """``clip``: the bound for the norm of one example's gradient. ``limits``: the call may cost at most each of these.
    ``secret``: False in a simulation, whose noise and batches follow the seed. ``tight``: see `Noise.tight`.
    ``declared_loss``: the site demands Umbel's own loop. ``persons``: the protected unit is a person.
    ``metrics``: those that the job releases.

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
    metrics: Sequence[str] = ()


class BoundedCounts(Pooled):
    """A metric that Umbel has counted itself, with a weight of at most 1 for each protected unit. ``shares``: its
    counts (see `umbel.privacy.counts`), divided by the number of units. It leaves the silo only with noise."""

    shares: Floats

    @classmethod
    def from_shares(cls, metric: str, shares: Floats) -> BoundedCounts:
        made = cls(counts.value_of(metric, shares))
        made.kind, made.cells, made.shares = metric, dict(enumerate(shares.tolist())), shares
        return made
