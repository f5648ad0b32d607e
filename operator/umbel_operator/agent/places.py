"""Limits how many clients run in the silo at once, by `policy.maxClients` of the site file.

The hub knows the limit, and admits jobs in order. The agent counts as well, because the silo decides what runs in it.
"""

from __future__ import annotations

from collections.abc import Callable


class Places:
    """The clients that run, or are about to, by their names."""

    def __init__(self) -> None:
        self._taken: set[str] = set()
        self._unseen: set[str] = set()
        self._waiting: dict[str, Callable[[], None]] = {}

    def expect(self, name: str) -> None:
        """Keeps a place for a client until it has been observed, because an earlier agent may have started it."""
        self._unseen.add(name)

    def take(self, name: str, limit: int | None, wake: Callable[[], None], *, runs: bool) -> bool:
        """Returns whether the client has a place. If not, ``wake`` is called when one may be free. A client that
        ``runs`` is never stopped for the limit."""
        self._seen(name)
        if runs or name in self._taken or limit is None or len(self._taken | self._unseen) < limit:
            self._taken.add(name)
            return True
        self._waiting[name] = wake
        return False

    def give_back(self, name: str) -> None:
        self._seen(name)
        if name in self._taken:
            self._taken.remove(name)
            self._wake_all()

    def _seen(self, name: str) -> None:
        self._waiting.pop(name, None)
        if name in self._unseen:
            self._unseen.remove(name)
            self._wake_all()

    def _wake_all(self) -> None:
        for wake in self._waiting.values():
            wake()
