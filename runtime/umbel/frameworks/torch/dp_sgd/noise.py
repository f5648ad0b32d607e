"""How much noise the steps of a round need."""

from __future__ import annotations

import math
from functools import lru_cache

from opacus.accountants.analysis.rdp import compute_rdp

from umbel.privacy.budget import Allowance
from umbel.privacy.dp_sgd import DpSgd

PRECISION = 1e-4  # of the noise multiplier, which is rounded up
HIGHEST_ORDER = 1000  # above it, the binomial coefficients in Opacus's accountant overflow


def needed_noise(rate: float, steps: int, terms: DpSgd) -> float:
    """Returns the least noise multiplier that keeps the job's own budget, and what a ledger was debited for it."""
    own, *others = terms.limits
    for_job = terms.tight(rate, steps) if terms.tight else least_noise(rate, steps, own)
    return max([for_job, *(least_noise(rate, steps, limit) for limit in others)])


@lru_cache(maxsize=1024)
def least_noise(rate: float, steps: int, limit: Allowance) -> float:
    """Returns the least noise multiplier with which ``steps`` on Poisson batches cost no more than ``limit``."""
    enough = limit.part(1 / steps).noise_multiplier  # even if every batch has all examples
    too_little = 0.0
    while limit.order <= HIGHEST_ORDER and not math.isclose(too_little, enough, rel_tol=PRECISION):
        middle = (too_little + enough) / 2
        if compute_rdp(q=rate, noise_multiplier=middle, steps=steps, orders=float(limit.order)) <= limit.cost:
            enough = middle
        else:
            too_little = middle
    return enough
