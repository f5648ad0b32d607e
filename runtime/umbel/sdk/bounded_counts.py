"""The value that an adapter returns for a metric that it has counted under differential privacy."""

from umbel.privacy import counts
from umbel.sdk.metric_kinds.base import Floats
from umbel.sdk.pooled import Pooled


class BoundedCounts(Pooled):
    """A metric that Umbel has counted itself, with a weight of at most 1 for each protected unit.

    ``shares`` holds its counts (see `umbel.privacy.counts`), divided by the number of units. It leaves the silo only
    with noise.
    """

    shares: Floats

    @classmethod
    def from_shares(cls, metric: str, shares: Floats) -> BoundedCounts:
        made = cls(counts.value_of(metric, shares))
        made.kind = metric
        made.cells = dict(enumerate(shares.tolist()))
        made.shares = shares
        return made
