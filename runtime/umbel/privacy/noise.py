"""The Gaussian noise of a job with differential privacy, from its budget.

The server adds it in `umbel.aggregation.member_dp`, and a silo in `umbel.core.example_dp`.
"""

import math
import zlib
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any

import numpy as np
from numpy.typing import NDArray

from umbel.privacy import counts
from umbel.privacy.rdp_accountant import Allowance
from umbel.privacy.terms import NoiseTerms, TightNoiseTerms

NOISE = "spec.privacy.differentialPrivacy"  # the field, for messages
MAX_PARTICIPATIONS = f"{NOISE}.maxParticipations"
GRID_BITS = 12

Range = tuple[float, float]


def grid_step(deviation: float) -> float:
    """Returns the power of two to whose multiples a noisy sum is rounded: 2⁻¹² to 2⁻¹¹ of the noise's deviation.

    Unrounded, its last digits would tell of the exact sum. Noise that is added to 0 keeps all its digits, while noise
    that nearly cancels a 1 has none below 2⁻⁵³.
    """
    return math.ldexp(1.0, math.frexp(deviation)[1] - GRID_BITS)


@dataclass(frozen=True)
class Noise:
    """The source of a job's Gaussian noise, which knows how much each release needs.

    Attributes:
        seed: Set only in a simulation, which is not private.
        ledger_order: See ``PrivacyFile``.
        state: A real silo's state directory.
        declared_loss: See ``PrivacyFile``.
    """

    terms: NoiseTerms
    seed: int | None = None
    ledger_order: float | None = None
    state: str = ""
    declared_loss: bool = False

    @classmethod
    def from_message(cls, message: Mapping[str, Any]) -> Noise:
        return cls(**{**message, "terms": NoiseTerms.of(message["terms"])})

    def training(self) -> list[Allowance]:
        """Returns the Rényi cost that one attempt at training may have: at the job's order, and at the ledger's."""
        allowance = self.terms.allowance.part(self.terms.plan.training)
        # A silo's ledger adds up the costs of its jobs at one order of its own. With sampled batches, keeping the
        # limit at the job's order does not imply keeping it there.
        return [allowance, allowance.at(self.ledger_order)] if self.ledger_order else [allowance]

    def tight(self) -> Callable[[float, int], float] | None:
        """Returns the noise multiplier of an attempt as a function of its sampling rate and steps, if the job has PLD
        accounting. It takes the place of the first limit of `training`."""
        if not isinstance(self.terms, TightNoiseTerms):
            return None
        from umbel.privacy.pld_accountant import tight_multiplier  # other jobs start faster without it

        return partial(tight_multiplier, self.terms, self.state)

    def metric_widths(self, ranges: Mapping[str, Range]) -> dict[str, float]:
        """Returns the standard deviation of the noise for each metric that may be released.

        The noise is meant for a sum of one value for each unit. The metrics share the budget of an evaluation equally.
        """
        if self.terms.in_silos:  # the hub chooses the ranges, so the noise must not depend on them
            sensitivities = dict.fromkeys(counts.counted(ranges), 1.0)
        else:
            sensitivities = {name: high - low for name, (low, high) in ranges.items() if math.isfinite(high - low)}
        if not sensitivities or not self.terms.evaluations:
            return {}
        multiplier = self.terms.allowance.part(self.terms.plan.evaluation / len(sensitivities)).noise_multiplier
        return {name: multiplier * sensitivity for name, sensitivity in sensitivities.items()}

    def add_to(self, sums: NDArray[np.float64], deviation: float, *stream: object) -> NDArray[np.float64]:
        """Adds noise to exact sums, and returns values that may be released.

        Args:
            *stream: See ``normal``.
        """
        noisy = sums + deviation * self.normal(len(sums), *stream)
        if self.seed is not None:  # a simulation has nothing to hide
            return noisy
        step = grid_step(deviation)
        return np.rint(noisy / step) * step

    def normal(self, count: int, *stream: object) -> NDArray[np.float64]:
        """Draws standard normal values.

        Args:
            *stream: Labels, such as the round, that seed a simulation's draw.
        """
        if self.seed is not None:
            stream_keys = [zlib.crc32(str(label).encode()) for label in stream]  # `hash` differs between processes
            return np.random.default_rng([self.seed, *stream_keys]).normal(size=count)
        from umbel.privacy import randomness  # imports cryptography, which most clients do not need

        return randomness.normal(count)
