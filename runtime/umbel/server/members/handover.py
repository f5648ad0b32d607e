"""Decides how long the server of a finished job waits for its members to store the final model.

The server waits for connected members, and for members that left less than the job's patience ago, since they may be
reconnecting. After that time plus `ASK_SECONDS`, it waits only for members that have begun their download. A paused
member gets one timeout of a round to be started again and to ask. This module does no IO.
"""

import math
import time
from collections import defaultdict
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from enum import Enum, auto

from umbel.manifest.fields.rounds import FINAL_MODEL_ROUNDS

ASK_SECONDS = 60.0  # from the end of the job, for a member to ask for the final model
RETURN_SECONDS = 30.0  # at least, from the loss of a session; this is a client's longest pause between two tries
RESUME_SECONDS = 60.0  # the same for a member whose download has begun


def longest_seconds(round_seconds: float, patience: float = 0.0) -> float:
    """Returns how long a server waits at most, if a round may take ``round_seconds``."""
    return _asking_seconds(patience) + FINAL_MODEL_ROUNDS * round_seconds


def _asking_seconds(patience: float) -> float:
    return max(ASK_SECONDS, patience + RETURN_SECONDS)


class _Delivery(Enum):
    """How far a member is with the job's outcome."""

    NOT_ASKED = auto()
    DOWNLOADING = auto()
    SERVED = auto()


@dataclass(slots=True)
class _Member:
    progress: _Delivery = _Delivery.NOT_ASKED
    sessions: int = 0
    left_at: float = -math.inf  # when it lost its last session, if it may come back
    has_given_up: bool = False  # so the job's patience does not apply to it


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
        self._members = defaultdict[str, _Member](_Member)
        self._paused: set[str] = set()
        self._paused_until = -math.inf

    def expect(self, silos: Iterable[str]) -> None:
        """Notes silos whose sessions were lost with an earlier process of this server."""
        for silo in silos:
            self._members[silo].left_at = self._clock()

    def expect_paused(self, silos: Iterable[str], seconds: float) -> None:
        """Notes the silos that are paused at the job's end, and for how long they are waited for."""
        self._paused = set(silos)
        self._paused_until = self._clock() + seconds

    def connected(self, name: str) -> None:
        member = self._members[name]
        member.sessions += 1
        member.left_at = -math.inf
        member.has_given_up = False

    def gave_up(self, name: str) -> None:
        self._paused.discard(name)
        if name in self._members:
            self._members[name].has_given_up = True

    def disconnected(self, name: str, *, told: bool, refused: bool) -> None:
        """Records that one of a member's sessions has ended.

        Args:
            told: Whether the session was sent the Finished message.
            refused: Whether the server refused the member.
        """
        member = self._members[name]
        member.sessions -= 1
        if member.sessions:
            return
        is_device = "/" in name  # nothing is kept about one that leaves a running job
        if self._is_closed:
            del self._members[name]
        elif told and not self._has_model:
            member.progress = _Delivery.SERVED
        elif not refused and (told or not is_device):
            member.left_at = self._clock()
        elif member.progress is _Delivery.NOT_ASKED:
            del self._members[name]

    def ended(self, *, has_model: bool) -> None:
        self._ended = min(self._ended, self._clock())
        self._has_model = has_model

    def close(self) -> None:
        """Forgets the members and records no new ones, because a pool's server may serve its model for days."""
        self._is_closed = True
        self._has_model = False
        connected = {name: _Member(sessions=each.sessions) for name, each in self._members.items() if each.sessions}
        self._members = defaultdict(_Member, connected)

    def asked(self, name: str) -> None:
        """Notes a request for the model."""
        if self._has_model and not self._is_served(name) and (self._is_early() or self._is_waking(name)):
            self._members[name].progress = _Delivery.DOWNLOADING

    def stored(self, name: str) -> None:
        if self._has_model:
            self._members[name].progress = _Delivery.SERVED

    def is_waiting(self, is_member: Callable[[str], bool], at_least: int = 0) -> bool:
        """Returns whether a member may still want the job's outcome.

        Args:
            at_least: The number of members to wait for, even if no member is known.
        """
        early = self._is_early()
        if early and at_least and sum(map(self._is_served, self._members)) < at_least:
            return True
        if any(self._is_waking(name) and is_member(name) for name in self._paused):
            return True
        awaited = (_Delivery.NOT_ASKED, _Delivery.DOWNLOADING) if early else (_Delivery.DOWNLOADING,)
        members = self._members.items()
        return any(each.progress in awaited and self._is_near(each) and is_member(name) for name, each in members)

    def _is_served(self, name: str) -> bool:
        return name in self._members and self._members[name].progress is _Delivery.SERVED

    def _is_waking(self, name: str) -> bool:
        """Whether the member is paused, and still has time to come for the final model."""
        has_time = self._has_model and self._clock() < self._paused_until
        return has_time and name in self._paused and not self._is_served(name)

    def _is_early(self) -> bool:
        return self._clock() < self._ended + _asking_seconds(self.patience)

    def _is_near(self, member: _Member) -> bool:
        if member.sessions:
            return True
        patience = RESUME_SECONDS if member.progress is _Delivery.DOWNLOADING else RETURN_SECONDS
        if not member.has_given_up:
            patience = max(patience, self.patience)
        return self._has_model and self._clock() < member.left_at + patience
