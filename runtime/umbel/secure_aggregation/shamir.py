"""Shamir's secret sharing of 32 bytes. A silo's share is the value of a random polynomial at the silo's point."""

from __future__ import annotations

import secrets
from collections.abc import Sequence

PRIME = 2**256 + 297  # the first one above every secret
SECRET_BYTES = 32
SHARE_BYTES = 33


def split(secret: bytes, threshold: int, points: Sequence[int]) -> list[bytes]:
    """Returns one share for each point, of which ``threshold`` give the secret. No point may be 0."""
    coefficients = [*(secrets.randbelow(PRIME) for _ in range(threshold - 1)), int.from_bytes(secret, "big")]
    shares = []
    for point in points:
        value = 0
        for coefficient in coefficients:
            value = value * point + coefficient
        shares.append((value % PRIME).to_bytes(SHARE_BYTES, "big"))
    return shares


def weights_at_zero(points: Sequence[int]) -> list[int]:
    """Returns Lagrange's coefficients. They are the same for all secrets whose shares come from these points."""
    weights = []
    for point in points:
        above = 1
        below = 1
        for other in points:
            if other != point:
                above = above * other
                below = below * (other - point)
        weights.append(above * pow(below, -1, PRIME) % PRIME)
    return weights


def join(weights: Sequence[int], shares: Sequence[bytes]) -> bytes:
    """Wrong shares give a wrong secret, so the caller has to check it."""
    value = sum(weight * int.from_bytes(share, "big") for weight, share in zip(weights, shares, strict=True))
    return (value % PRIME).to_bytes(SHARE_BYTES, "big")[-SECRET_BYTES:]
