"""Decides how long the server of a finished job waits for its members to store the final model.

The server waits for connected members, and for members that left less than the job's patience ago, since they may be
reconnecting. After that time plus `ASK_SECONDS`, it waits only for members that have begun their download. A paused
member gets one timeout of a round to be started again and to ask. This module does no IO.
"""

from __future__ import annotations

import math
import time
from collections import Counter
from collections.abc import Callable, Iterable

from umbel.manifest.fields.rounds import FINAL_MODEL_ROUNDS

ASK_SECONDS = 60.0  # from the end of the job, for a member to ask for the final model
RETURN_SECONDS = 30.0  # at least, from the loss of a session; this is a client's longest pause between two tries
RESUME_SECONDS = 60.0  # the same for a member whose download has begun


def longest_seconds(round_seconds: float, patience: float = 0.0) -> float:
    """Returns how long a server waits at most, if a round may take ``round_seconds``."""
    return _asking_seconds(patience) + FINAL_MODEL_ROUNDS * round_seconds


def _asking_seconds(patience: float) -> float:
    return max(ASK_SECONDS, patience + RETURN_SECONDS)


class Handover:
    """Tracks which members still have to store the final model.

    Attributes:
        patience: The seconds for which the job waits for a disconnected member.
    """

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self.patience = 0.0
        self._clock = clock
        self._ended = math.inf
        self._has_model = False
        self._is_closed = False
        self._sessions: Counter[str] = Counter()  # of each connected member
        self._left: dict[str, float] = {}  # when each absent member lost its last session
        self._downloading: set[str] = set()
        self._served: set[str] = set()
        self._gave_up: set[str] = set()
        self._paused: set[str] = set()
        self._paused_until = -math.inf

    def expect(self, silos: Iterable[str]) -> None:
        """Notes silos whose sessions were lost with an earlier process of this server."""
        self._left |= dict.fromkeys(silos, self._clock())

    def expect_paused(self, silos: Iterable[str], seconds: float) -> None:
        """Notes the silos that are paused at the job's end, and for how long they are waited for."""
        self._paused = set(silos)
        self._paused_until = self._clock() + seconds

    def connected(self, member: str) -> None:
        self._sessions[member] += 1
        self._left.pop(member, None)
        self._gave_up.discard(member)

    def gave_up(self, member: str) -> None:
        self._paused.discard(member)
        if member in self._left or member in self._sessions:
            self._gave_up.add(member)

    def disconnected(self, member: str, *, told: bool, refused: bool) -> None:
        """Records that one of a member's sessions has ended.

        Args:
            told: Whether the session was sent the Finished message.
            refused: Whether the server refused the member.
        """
        self._sessions[member] -= 1
        if self._sessions[member]:
            return
        del self._sessions[member]
        if self._is_closed:
            return
        is_device = "/" in member  # nothing is kept about one that leaves a running job
        if told and not self._has_model:
            self._served.add(member)
        elif not refused and (told or not is_device):
            self._left[member] = self._clock()

    def ended(self, *, has_model: bool) -> None:
        self._ended = min(self._ended, self._clock())
        self._has_model = has_model

    def close(self) -> None:
        """Forgets the members and records no new ones, because a pool's server may serve its model for days."""
        self._is_closed = True
        self._has_model = False
        for members in (self._left, self._downloading, self._served, self._gave_up):
            members.clear()

    def asked(self, member: str) -> None:
        """Notes a request for the model."""
        if self._has_model and (self._is_early() or member in self._list_waking()):
            self._downloading.add(member)

    def stored(self, member: str) -> None:
        if self._has_model:
            self._served.add(member)

    def is_waiting(self, is_member: Callable[[str], bool], at_least: int = 0) -> bool:
        """Returns whether a member may still want the job's outcome.

        Args:
            at_least: The number of members to wait for, even if no member is known.
        """
        early = self._is_early()
        if early and len(self._served) < at_least:
            return True
        if any(map(is_member, self._list_waking())):
            return True
        awaited = (*self._sessions, *self._left) if early else self._downloading
        return any(silo not in self._served and self._is_near(silo) and is_member(silo) for silo in awaited)

    def _list_waking(self) -> set[str]:
        """Returns the paused members that still have time to come for the final model."""
        return self._paused - self._served if self._has_model and self._clock() < self._paused_until else set()

    def _is_early(self) -> bool:
        return self._clock() < self._ended + _asking_seconds(self.patience)

    def _is_near(self, member: str) -> bool:
        if member in self._sessions:
            return True
        patience = RESUME_SECONDS if member in self._downloading else RETURN_SECONDS
        if member not in self._gave_up:
            patience = max(patience, self.patience)
        return self._has_model and self._clock() < self._left.get(member, -math.inf) + patience
