"""Counts bytes and calls until they are published.

They are not published at once, because a number that changes when an update arrives would show which silo has sent it.
"""

from collections import Counter
from dataclasses import dataclass, field, replace


@dataclass
class Traffic:
    """The counts of bytes and calls that are not published yet.

    Attributes:
        up: The bytes of updates.
        down: The bytes of models.
        requests: The number of calls, by method and status code.
        joins: The number of sessions, by outcome.
        refused: The number of updates that did not count in any round, by reason.
        residences: For each update, the seconds from its first byte until it was added to the sum.
        saved: The bytes that encoding has saved in these updates.
        compressed: The bytes that zstd has saved in these updates. This number depends on the updates' values, so
            ``up`` and ``saved`` count these bytes as sent until `count_compression` is called.
    """

    up: int = 0
    down: int = 0
    requests: Counter[tuple[str, str]] = field(default_factory=Counter)
    joins: Counter[str] = field(default_factory=Counter)
    refused: Counter[str] = field(default_factory=Counter)
    residences: list[float] = field(default_factory=list)
    saved: int = 0
    compressed: int = 0

    def count_compression(self) -> None:
        """Counts the bytes that zstd has saved. Call this method only if enough silos have sent these updates."""
        self.up = max(0, self.up - self.compressed)
        self.saved = self.saved + self.compressed
        self.compressed = 0

    def take(self) -> Traffic:
        """Returns the counts so far, and starts again at zero."""
        taken = replace(self)
        self.up = 0
        self.down = 0
        self.saved = 0
        self.compressed = 0
        self.requests = Counter()
        self.joins = Counter()
        self.refused = Counter()
        self.residences = []
        return taken
