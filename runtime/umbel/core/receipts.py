"""Remembers which updates were committed, so that a silo's state can advance with the round.

A silo that keeps state sends a random number with each update: its receipt. A checkpoint holds the receipts without
their silos. After a restart of the server, each silo says which one is its own.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

MOST = 65_536  # devices of a pool may never come back for theirs; the oldest go first


class Receipts:
    """The receipts of the committed updates, each with its round. ``saved`` is an earlier result of `to_json`."""

    def __init__(self, saved: Iterable[Sequence[int]] = ()) -> None:
        self._rounds = {pair[0]: pair[1] for pair in saved}  # by receipt, oldest first
        self._owned: dict[str, int] = {}

    def claim(self, silo: str, receipt: int) -> None:
        """Notes a silo's word on its last update, which may be one that is being committed."""
        if receipt and (receipt in self._rounds or silo not in self._owned):
            self._owned[silo] = receipt
        if len(self._owned) > 2 * MOST:
            del self._owned[next(iter(self._owned))]

    def of(self, silo: str) -> tuple[int, int]:
        """Returns the receipt of a silo's last committed update and the round that it entered; (0, 0) if unknown."""
        receipt = self._owned.get(silo, 0)
        return (receipt, self._rounds[receipt]) if receipt in self._rounds else (0, 0)

    def after(self, round: int, accepted: Mapping[str, int]) -> list[tuple[int, int]]:
        """Returns what `to_json` will return after `commit`. A silo's new receipt replaces its older one."""
        replaced = {self._owned.get(silo) for silo in accepted}
        kept = [pair for pair in self._rounds.items() if pair[0] not in replaced]
        return [*kept, *((receipt, round) for receipt in sorted(accepted.values()))][-MOST:]

    def commit(self, round: int, accepted: Mapping[str, int]) -> None:
        self._rounds = dict(self.after(round, accepted))
        for silo, receipt in accepted.items():
            self.claim(silo, receipt)

    def to_json(self) -> list[tuple[int, int]]:
        return list(self._rounds.items())
