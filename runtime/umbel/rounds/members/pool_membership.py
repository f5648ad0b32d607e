"""The members of a job in which the devices of a pool take part.

Devices come and go, and no list names them: whoever belongs to the pool is a member. A limited number of them stays
connected. If more come, each device that has come since the last round opened has the same chance to stay, and the
others are told when to come back (reservoir sampling). So rounds do not favour the devices that are always first.

Under maxParticipations, a device says how many tasks it has left when it joins. One that has none is *spent*, and is
not selected. That only avoids declined tasks: the bound itself is kept by the device, in
`umbel.privacy.participation_count`.

Only a device that has accepted its task rests, or loses a participation. The protocol has no message for that, and a
decline may arrive after its round has closed. So a task counts as accepted once the device has asked for the model, or
has sent a result or a failure.

Nothing is kept about a device once it has left, except until the next round opens if it has left during the last one.
"""

import math
import random
from collections.abc import Collection, Mapping, Sequence
from typing import Any

from umbel.rounds.actions import EndSession
from umbel.rounds.members.membership import Membership
from umbel.rounds.members.selection import select

ARRIVALS = 2  # for each update that a round wants, so many devices are to come back

# Bounds for the mean pause, in seconds.
SHORTEST_PAUSE = 10.0
LONGEST_PAUSE = 86_400.0
FIRST_PAUSE = 60.0
PAUSE_STEP = 2.0  # the most by which the time changes from one round to the next


class Pace:
    """Tells devices when to come back, so that about as many arrive during each round as are wanted.

    Nobody knows how many devices there are. If more arrive than wanted, they are told to stay away for longer; if fewer
    do, for less long. The times that single devices get are spread, so that they do not all arrive together.

    This is known as pace steering. ``wanted`` is the number of devices for each round. If it is 100 and 150 arrive, a
    mean pause of 60 s becomes one of 90 s, and each device gets between 45 and 135 s.
    """

    def __init__(self, wanted: int, generator: random.Random) -> None:
        self._wanted = wanted
        self._generator = generator
        self._mean = FIRST_PAUSE
        self._arrived = 0

    def arrived(self) -> None:
        self._arrived += 1

    def round_opened(self) -> None:
        """Adapts the time to the devices that have arrived since the last call."""
        ratio = min(PAUSE_STEP, max(1 / PAUSE_STEP, self._arrived / self._wanted))
        self._mean = min(LONGEST_PAUSE, max(SHORTEST_PAUSE, self._mean * ratio))
        self._arrived = 0

    def seconds(self) -> float:
        """Returns for how long the next device has to stay away."""
        return self._mean * self._generator.uniform(0.5, 1.5)

    def to_json(self) -> list[float]:
        return [self._mean, self._arrived]

    def restore(self, data: Sequence[float]) -> None:
        self._mean = data[0]
        self._arrived = int(data[1])


class PoolMembership(Membership):
    """The members of a job with a pool: the devices that are currently connected.

    ``_idle`` has the devices that can be selected. With a ``rest``, it excludes the devices of the last cohort.

    Args:
        name: The pool's name. Each device's name begins with the pool's name and a slash.
        updates: The number of updates wanted in each round.
        waiting: The maximum number of devices that stay connected without a task.
        rest: The seconds for which a device stays away after it has accepted a training task, or 0 for no rest.
    """

    sampled = True
    patient = False

    def __init__(self, name: str, *, updates: int, waiting: int, rest: float, seed: int, now: float) -> None:
        super().__init__(frozenset(), now)
        self._prefix = f"{name}/"
        self._updates = updates
        self._waiting = waiting
        self._rest = rest
        self._generator = random.Random(f"{seed}/pool")
        self._pace = Pace(ARRIVALS * updates, self._generator)
        self._idle = DrawableDevices()
        self._examples = 0  # the sum over all idle devices
        self._seen = 0  # devices that could have been idle since the last round opened
        self._cohort: set[str] = set()  # the devices of the last round
        self._evaluating: set[str] = set()
        self._unconfirmed: dict[str, bool] = {}  # devices that have not accepted their task yet; True for a training
        self._due_rest: set[str] = set()
        self._dismissed: list[EndSession] = []
        self._spent: set[str] = set()  # they stay connected while there is room, to get the final model

    # ---- what happens to devices

    def join(self, silo: str, session: int, examples: int, participations_left: int | None = None) -> int | None:
        replaced = super().join(silo, session, examples, participations_left)
        if replaced == session:
            return replaced
        if participations_left == 0:
            self.mark_spent(silo)
            may_owe_result = silo in self._cohort or silo in self._evaluating
            if len(self.sessions) > self._waiting and not may_owe_result:
                self._dismiss(silo)
        else:
            self._spent.discard(silo)
            self._pace.arrived()
            self._seen += 1
            self._add_idle(silo, examples)
            self._make_room()
        return replaced

    def declare(self, silo: str, session: int, examples: int) -> None:
        super().declare(silo, session, examples)
        if self._is_current(silo, session):
            self._add_idle(silo, examples)
            self._make_room()

    def mark_ineligible(self, silo: str) -> None:
        super().mark_ineligible(silo)
        self._remove_idle(silo)
        session = self.sessions.get(silo)
        # The device may not have counted the task that it declines. In a new session it declares its count again.
        if session and (len(self.sessions) > self._waiting or session.participations_left is not None):
            self._dismiss(silo)

    def mark_spent(self, silo: str) -> None:
        if silo in self.sessions:
            self._spent.add(silo)
            self._remove_idle(silo)
            self._unconfirmed.pop(silo, None)

    def note_invited(self, silos: Collection[str], *, training: bool) -> None:
        self._count_participations(silos)
        self._unconfirmed |= dict.fromkeys(silos, training)

    def confirm_task(self, silo: str) -> None:
        if self._unconfirmed.pop(silo, False) and self._rest:
            self._due_rest.add(silo)

    def _count_participations(self, invited: Collection[str]) -> None:
        """Reserves one participation of each device. `send_to_rest` undoes that if the task was not accepted."""
        for silo in invited:
            session = self.sessions[silo]
            if session.participations_left is not None:
                session.participations_left -= 1
                if session.participations_left == 0:
                    self.mark_spent(silo)

    def leave(self, silo: str, session: int, now: float) -> None:
        if self._is_current(silo, session):
            self._remove_idle(silo)
            super().leave(silo, session, now)
            self._forget(silo)

    def set_queued(self, silos: frozenset[str], now: float) -> None:
        """Devices do not wait in queues."""

    def replace_members(self, members: frozenset[str], now: float) -> list[tuple[str, int]]:
        """A pool has no list of members."""
        return []

    def take_dismissed(self) -> list[EndSession]:
        dismissed = self._dismissed
        self._dismissed = []
        return dismissed

    def _add_idle(self, silo: str, examples: int) -> None:
        self._remove_idle(silo)
        if silo not in self._spent and not (self._rest and silo in self._cohort):
            self._idle.add(silo, examples)
            self._examples += examples

    def _remove_idle(self, silo: str) -> None:
        self._examples -= self._idle.remove(silo)

    def _make_room(self) -> None:
        """Send a device without a task away if there are too many. Each has the same chance to stay."""
        if len(self._idle) <= self._waiting:
            return
        # Reservoir sampling: with 100 slots, the 400th arrival stays with probability 1/4, in place of a random one.
        leaving = [self._idle.newest, self._idle.draw_other(self._generator)]
        if self._generator.random() * self._seen < self._waiting:
            leaving.reverse()
        # A device with a task is never sent away. Then the second choice goes.
        for silo in leaving:
            if silo not in self._cohort and silo not in self._evaluating:
                self._dismiss(silo)
                return

    def _dismiss(self, silo: str) -> None:
        """Sends a device away. Whatever the cause, one that has trained stays away for its rest."""
        seconds = self._pace.seconds()
        rests = silo in self._due_rest
        if rests:
            seconds += self._rest
            self._due_rest.remove(silo)
            self._cohort.discard(silo)
        session = self.sessions.pop(silo).number
        is_spent = rests and silo in self._spent
        self._dismissed.append(EndSession(silo, session, "COME_BACK", seconds, rests=rests, is_spent=is_spent))
        self._remove_idle(silo)
        self._forget(silo)

    def _forget(self, silo: str) -> None:
        self._newest.pop(silo, None)
        self._spent.discard(silo)
        if silo not in self._cohort and silo not in self._evaluating:
            self._absent_since.pop(silo, None)

    # ---- which devices there are

    def is_member(self, silo: str) -> bool:
        return silo.startswith(self._prefix)

    def member_count(self) -> int:
        return self._waiting

    def connected_count(self) -> int:
        return len(self.sessions)

    def available(self) -> dict[str, int]:
        return dict(self._idle.examples)

    def available_totals(self) -> tuple[int, int]:
        return len(self._idle), self._examples

    def spent_count(self) -> int:
        return len(self._spent)

    # ---- which devices are asked

    def send_to_rest(self, busy: Collection[str]) -> None:
        """Sends away the devices that have trained. The others of the last cohort can be selected again."""
        for silo in sorted((self._due_rest & self.sessions.keys()).difference(busy)):
            self._dismiss(silo)
        for silo in sorted(self._unconfirmed.keys() - busy):
            if self._has_uncertain_count(silo):  # it declares its own count in its next session
                self._dismiss(silo)
            del self._unconfirmed[silo]
        if self._rest:
            for silo in sorted((self._cohort & self.sessions.keys()).difference(busy)):
                self._cohort.remove(silo)
                if self.is_available(silo):
                    self._add_idle(silo, self.sessions[silo].examples)
                    self._make_room()
        if self._spent and len(self.sessions) > self._waiting:
            for silo in sorted(self._spent)[: len(self.sessions) - self._waiting]:
                self._dismiss(silo)

    def _has_uncertain_count(self, silo: str) -> bool:
        """Whether a participation is reserved for a task that the device may not have counted."""
        session = self.sessions.get(silo)
        return silo in self._unconfirmed and session is not None and session.participations_left is not None

    def select_cohort(
        self, count: int, busy: Collection[str] = (), *, by_examples: bool, seed: int, round: int, attempt: int
    ) -> dict[str, int]:
        idle = {silo: examples for silo, examples in self._idle.examples.items() if silo not in busy}
        invited = select(idle, count, by_examples=by_examples, seed=seed, round=round, attempt=attempt)
        self._cohort = {*invited, *busy}
        self._evaluating = set()
        self._due_rest.intersection_update(busy)
        self._absent_since = {silo: since for silo, since in self._absent_since.items() if silo in self._cohort}
        if self._rest:
            for silo in invited:
                self._remove_idle(silo)
        self._seen = len(self._idle)
        self._pace.round_opened()
        return invited

    def evaluators(self, busy: Collection[str] = ()) -> Collection[str]:
        """Returns as many devices as a round wants updates. They may be those that have just trained."""
        barred = self._spent.union(busy, filter(self._has_uncertain_count, self._unconfirmed))
        candidates = [silo for silo, session in self.sessions.items() if session.eligible and silo not in barred]
        self._evaluating = set(self._generator.sample(candidates, min(len(candidates), self._updates)))
        self.note_invited(sorted(self._evaluating), training=False)  # the order decides who is drawn later
        return self._evaluating

    def expected_evaluators(self) -> int:
        return self._updates

    def wait_ends_at(self, since: float, patience: float, for_failed: float = math.inf) -> float:
        return since + patience


class DrawableDevices:
    """A set of devices with their numbers of examples. One of them can be drawn at random without looking at all."""

    def __init__(self) -> None:
        self.examples: dict[str, int] = {}
        self._order: list[str] = []
        self._indices: dict[str, int] = {}

    def __len__(self) -> int:
        return len(self._order)

    @property
    def newest(self) -> str:
        return self._order[-1]

    def draw_other(self, generator: random.Random) -> str:
        """Returns any device but the newest."""
        return self._order[generator.randrange(len(self._order) - 1)]

    def to_json(self) -> dict[str, Any]:
        """Both orders decide who is drawn."""
        return {"examples": self.examples, "order": self._order}

    def restore(self, data: Mapping[str, Any]) -> None:
        self.examples = data["examples"]
        self._order = data["order"]
        self._indices = {silo: index for index, silo in enumerate(self._order)}

    def add(self, silo: str, examples: int) -> None:
        self.examples[silo] = examples
        self._indices[silo] = len(self._order)
        self._order.append(silo)

    def remove(self, silo: str) -> int:
        """Returns its examples; 0 if it was not there."""
        if silo not in self._indices:
            return 0
        # The last device fills the gap, so that a removal takes constant time.
        index = self._indices.pop(silo)
        last = self._order.pop()
        if last != silo:
            self._order[index] = last
            self._indices[last] = index
        return self.examples.pop(silo)
