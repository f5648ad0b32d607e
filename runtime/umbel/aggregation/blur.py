"""Blurs each silo's difference from a baseline by a secret factor, before it enters the sums of a gain.

An accuracy is a whole number of patients over a silo's size. So the exact sums of a few silos' differences and of their
squares usually have one solution, which tells each silo's value. After the blur they have many. The factors average 1,
so the gain has no bias, and they keep zeros and signs, so the count of improvements stays exact.
"""

import hmac
import json
import secrets
from dataclasses import dataclass, field

SPREAD = 0.05  # the factors are uniform between 1 − SPREAD and 1 + SPREAD
SECRET_BYTES = 32


@dataclass(frozen=True, slots=True)
class Blur:
    """One party's source of blur factors.

    The ``secret`` is stored, so that a repeated evaluation gets the same factors. New factors could be averaged away.
    """

    secret: bytes = field(default_factory=lambda: secrets.token_bytes(SECRET_BYTES), repr=False)

    def draw_factor(self, round: int, silo: str, gain: str) -> float:
        """Returns the secret factor for one silo's gain in one round. The same arguments give the same factor.

        Args:
            gain: The name from `name_gain`, which includes the baseline and the metric.
        """
        return 1 + SPREAD * (2 * draw_uniform(self.secret, [round, silo, gain]) - 1)


def draw_uniform(secret: bytes, key: object) -> float:
    """Returns a number between 0 and 1 that follows from the secret and the key's JSON, in every release."""
    return int.from_bytes(hmac.digest(secret, json.dumps(key).encode(), "sha256")[:8]) / 2**64
