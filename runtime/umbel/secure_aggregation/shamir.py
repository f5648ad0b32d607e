"""Shamir's secret sharing of 32 bytes. A silo's share is the value of a random polynomial at the silo's point.

The secret is the value at 0. For the secret 7 and a threshold of 2, the polynomial may be 7 + 5x. The points 1 and 2
get the shares 12 and 17. Their Lagrange coefficients are 2 and −1, and 2 × 12 − 17 = 7.
"""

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
        # Horner's rule: the last coefficient, which is the secret, becomes the constant term.
        value = 0
        for coefficient in coefficients:
            value = value * point + coefficient
        shares.append((value % PRIME).to_bytes(SHARE_BYTES, "big"))
    return shares


def lagrange_coefficients(points: Sequence[int]) -> list[int]:
    """Returns the weight of each point's share in the value at 0. They are the same for all secrets."""
    weights = []
    for point in points:
        numerator = 1
        denominator = 1
        for other in points:
            if other != point:
                numerator *= other
                denominator *= other - point
        weights.append(numerator * pow(denominator, -1, PRIME) % PRIME)
    return weights


def reconstruct(weights: Sequence[int], shares: Sequence[bytes]) -> bytes:
    """Reconstructs a secret from its shares. Wrong shares give a wrong secret, so the caller has to check the result.

    Args:
        weights: The result of `lagrange_coefficients` for the points of these shares.
    """
    value = sum(weight * int.from_bytes(share, "big") for weight, share in zip(weights, shares, strict=True))
    return (value % PRIME).to_bytes(SHARE_BYTES, "big")[-SECRET_BYTES:]
