"""Selects the members that are invited to an attempt.

Some members never answer, so more of them are invited than updates are wanted: the smallest number that returns enough
updates with 95 % probability. A fixed surplus would be too small for small cohorts and wasteful for large ones.
"""

import math
import random
from collections.abc import Mapping

CONFIDENCE = 0.95


def invitations(wanted: int, rate: float, available: int) -> int:
    """Returns the smallest n with P(Bin(n, rate) ≥ wanted) ≥ `CONFIDENCE`, at most ``available``.

    Bin(n, q) ≥ K means that the K-th success comes at some trial j ≤ n. The probability of that is
    C(j−1, K−1)·q^K·(1−q)^(j−K), which is summed from j = K.
    For 2 updates at a rate of 0.9, two invitations suffice with 0.81, and three with 0.81 + 0.162 = 0.972: n is 3.
    """
    if not 0.0 < rate < 1.0:
        return min(wanted, available) if rate >= 1.0 else available
    # Each term follows from the one before. They are kept as logarithms, since q^K underflows for a large K.
    log_term = wanted * math.log(rate)
    probability = math.exp(log_term)
    n = wanted
    while probability < CONFIDENCE and n < available:
        log_term += math.log1p(-rate) + math.log(n / (n - wanted + 1))
        n += 1
        probability += math.exp(log_term)
    return min(n, available)


def select(
    candidates: Mapping[str, int], count: int, *, by_examples: bool, seed: int, round: int, attempt: int
) -> dict[str, int]:
    """Selects ``count`` of the ``candidates`` without replacement. Equal arguments give the same selection.

    Args:
        candidates: The number of examples of each silo.
        by_examples: Draw each remaining silo in proportion to its examples. The silos with the smallest −ln(u)/weight
            are such a sample (Efraimidis and Spirakis, 2006).
    """
    generator = random.Random(f"{seed}/{round}/{attempt}")
    keys = {}
    for silo in sorted(candidates):
        weight = candidates[silo] if by_examples else 1
        keys[silo] = -math.log(1.0 - generator.random()) / weight
    chosen = sorted(keys, key=lambda silo: (keys[silo], silo))[:count]
    return {silo: candidates[silo] for silo in sorted(chosen)}
