"""The members of a simulated job with ``spec.pool``: a server's `PoolMembership`, at which virtual devices arrive.

The pool decides which devices stay, which are selected, and for how long a device is sent away. This module simulates
the devices. Before each round, enough devices arrive to meet the pace's target or to fill the free places, so the cost
does not depend on the population. They are drawn from the eligible devices that were not told to stay away.
"""

import random
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any

from umbel.job import FederatedJob
from umbel.rounds.members.pool_membership import ARRIVALS, PoolMembership
from umbel.rounds.members.population import SESSION, draw
from umbel.rounds.members.presence import Presence


class VirtualPool(PoolMembership):
    """A pool whose devices are simulated.

    Args:
        size: See `Population`.
        name: See `Population`.
        examples: See `Population`.
        timed: Whether rounds take virtual time. If not, a device that found no free place may return at once, because
            the clock would never reach its return time.
    """

    def __init__(
        self,
        job: FederatedJob,
        size: int,
        *,
        name: Callable[[int], str],
        examples: Callable[[Sequence[str]], Sequence[int]],
        presence: Presence,
        timed: bool,
    ) -> None:
        spec = job.spec
        pool = job.spec.pool
        assert pool is not None
        updates = spec.rounds.updates or 1
        waiting = min(size, pool.waiting)
        super().__init__(pool.name, updates=updates, waiting=waiting, rest=pool.rest_seconds, seed=spec.seed, now=0.0)
        self._size = size
        self._name = name
        self._count_examples = examples
        self._presence = presence
        self._timed = timed
        self._arrivals = random.Random(f"{spec.seed}/arrivals")
        self._numbers: dict[str, int] = {}  # each connected device's number
        noise = spec.privacy.differential_privacy
        self._bound = noise.max_participations if noise else None
        # What real devices have on their disks: the participations left to each that has had a task, by its number.
        self._remaining: dict[int, int] = {}
        self._simulate_arrivals(())

    def is_member(self, silo: str) -> bool:
        return True

    def is_exhausted(self, needed: int) -> bool:
        never_invited = self._size - len(self._remaining)
        return never_invited < needed and never_invited + sum(left > 0 for left in self._remaining.values()) < needed

    def note_invited(self, silos: Collection[str], *, training: bool) -> None:
        """A virtual device is connected only while it is eligible, so it accepts every task."""
        super().note_invited(silos, training=training)
        for silo in silos:
            self.confirm_task(silo)

    def evaluators(self, busy: Collection[str] = ()) -> Collection[str]:
        ineligible = [silo for silo in self.sessions if not self._presence.is_available(self._numbers[silo])]
        return super().evaluators([*busy, *ineligible])

    def _count_participations(self, invited: Collection[str]) -> None:
        if self._bound:
            super()._count_participations(invited)
            for silo in invited:
                number = self._numbers[silo]
                self._remaining[number] = self._remaining.get(number, self._bound) - 1

    def send_to_rest(self, busy: Collection[str]) -> None:
        for silo in list(self._spent):  # a virtual device does not wait for the final model
            self.leave(silo, SESSION, self._presence.clock())
        super().send_to_rest(busy)
        self._apply_dismissals(with_pause=True)
        for silo in [silo for silo in self.sessions if silo not in busy]:
            if not self._presence.is_available(self._numbers[silo]):
                self.leave(silo, SESSION, self._presence.clock())
        self._simulate_arrivals(busy)

    def to_json(self) -> dict[str, Any]:
        return {
            **super().to_json(),
            **self._presence.to_json(),
            "numbers": self._numbers,
            "idle": self._idle.to_json(),
            "seen": self._seen,
            "cohort": sorted(self._cohort),
            "dueRest": sorted(self._due_rest),
            "evaluating": sorted(self._evaluating),
            "remaining": list(self._remaining.items()),
            "pace": self._pace.to_json(),
            "generators": [self._generator.getstate(), self._arrivals.getstate()],
        }

    def restore(self, data: Mapping[str, Any]) -> None:
        super().restore(data)
        self._presence.restore(data)
        self._idle.restore(data["idle"])
        self._pace.restore(data["pace"])
        self._numbers = data["numbers"]
        self._seen = data["seen"]
        self._remaining = dict(data.get("remaining", ()))
        for silo, session in self.sessions.items():
            session.participations_left = self._remaining.get(self._numbers[silo], self._bound)
        self._spent = {silo for silo, session in self.sessions.items() if session.participations_left == 0}
        self._examples = sum(self._idle.examples.values())
        self._cohort = set(data["cohort"])
        self._due_rest = set(data.get("dueRest", self._cohort if self._rest else ()))
        self._evaluating = set(data["evaluating"])
        for generator, saved in zip((self._generator, self._arrivals), data["generators"], strict=True):
            version, internal_state, next_gaussian = saved
            generator.setstate((version, tuple(internal_state), next_gaussian))  # JSON has made the tuple a list

    def _simulate_arrivals(self, busy: Collection[str]) -> None:
        def may_come(number: int) -> bool:
            if self._remaining.get(number) == 0:
                return False
            silo = self._name(number)
            return silo not in self.sessions and silo not in busy and self._presence.is_available(number)

        wanted = max(ARRIVALS * self._updates, self._waiting - len(self.sessions))
        count = min(wanted, self._presence.count_candidates(self._size) - len(self.sessions))
        arrivals = {self._name(number): number for number in draw(self._size, count, self._arrivals, may_come)}
        self._numbers |= arrivals
        for silo, examples in zip(arrivals, self._count_examples(list(arrivals)) if arrivals else (), strict=True):
            if examples:
                self.join(silo, SESSION, examples, self._remaining.get(arrivals[silo], self._bound))
            elif self._bound:  # it will never take part, which `is_exhausted` has to know
                self._remaining[arrivals[silo]] = 0
        self._apply_dismissals(with_pause=self._timed)
        self._numbers = {silo: self._numbers[silo] for silo in self.sessions}

    def _apply_dismissals(self, *, with_pause: bool) -> None:
        """Lets the dismissed devices stay away for as long as the pool has asked, or without a pause not at all."""
        for dismissal in self.take_dismissed():
            if with_pause:
                self._presence.rest(self._numbers[dismissal.silo], dismissal.retry_after)
