"""The members of a simulated job, of which there may be billions.

Only the clients that take part in the open round or evaluation are held in memory, as connected members. All others are
numbers below the size of the population.
"""

from __future__ import annotations

import itertools
import math
import random
import sys
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import cached_property
from typing import Any

from umbel.rounds.members.membership import ConnectedMember, Membership
from umbel.rounds.members.presence import Presence
from umbel.rounds.members.selection import select

SESSION = 1  # a virtual client has one session for the whole job


class Population(Membership):
    """The ``size`` clients of a simulation, which are all available at any time unless ``presence`` says otherwise.

    ``name`` turns a number below ``size`` into a client's name. ``examples`` returns the number of examples of each
    named client; it is called for the members of a cohort only. The same ``panel`` clients evaluate every model, so
    that a curve shows how the model changes and not how the sample does. A client without examples neither trains nor
    evaluates, as a real one could not join. ``listed``: the clients are the silos of the manifest, and are selected
    exactly as a server selects them.
    """

    patient = False

    def __init__(
        self,
        size: int,
        *,
        name: Callable[[int], str],
        examples: Callable[[Sequence[str]], Sequence[int]],
        panel: int,
        seed: int,
        presence: Presence | None = None,
        listed: bool = False,
    ) -> None:
        super().__init__(frozenset(), 0.0)
        self._size = size
        self._listed = listed
        self._name = name
        self._examples = examples
        self._presence = presence
        self._everybody: dict[str, int] = {}  # their examples by name, once all are counted
        self._numbers: dict[str, int] = {}
        self._panel = [name(number) for number in panel_of(size, panel, seed)]

    @cached_property
    def _evaluators(self) -> list[str]:
        return [name for name, examples in zip(self._panel, self._examples(self._panel), strict=True) if examples]

    def member_count(self) -> int:
        return self._size

    def connected_count(self) -> int:
        return self._size

    def quorum_member_count(self) -> int:
        return self._size - len(self.outside_quorum)

    def available_totals(self) -> tuple[int, int]:
        """Assumes that there are enough examples: they are not counted before a client is selected. A cohort that has
        too few is abandoned when its round closes."""
        return self._presence.count(self._size) if self._presence else self.quorum_member_count(), sys.maxsize

    def select_cohort(
        self, count: int, busy: Collection[str] = (), *, by_examples: bool, seed: int, round: int, attempt: int
    ) -> dict[str, int]:
        """Select without replacement. A server's rule looks at every client, so it is too slow for a large population
        and used there only if the selection is ``by_examples``."""
        if by_examples or self._listed:
            candidates = self._counted(busy)
            cohort = select(candidates, count, by_examples=by_examples, seed=seed, round=round, attempt=attempt)
            if self._presence:
                self._presence.selected([self._numbers[name] for name in cohort])
            self._connect_only(cohort, busy)
            return cohort
        cohort = self._with_examples(count, busy, f"{seed}/{round}/{attempt}")
        self._connect_only(cohort, busy)
        return cohort

    def _with_examples(self, count: int, busy: Collection[str], stream: str) -> dict[str, int]:
        """Draws ``count`` clients, and then others in place of those that have no examples."""
        cohort: dict[str, int] = {}
        while True:
            names = [self._name(number) for number in sorted(self._draw(count - len(cohort), busy, stream))]
            counts = self._examples(names)
            cohort |= {name: examples for name, examples in zip(names, counts, strict=True) if examples}
            if all(counts):
                return cohort
            busy = {*busy, *names}
            stream = f"{stream}+"

    def select_test_silos(self) -> dict[str, int]:
        names = sorted(self.test_silos)
        found = dict(zip(names, self._examples(names), strict=True))
        self._connect_only(found, set(self.sessions))
        return found

    def evaluators(self, busy: Collection[str] = ()) -> list[str]:
        """Returns the panel. A virtual client can evaluate while it trains."""
        self._connect_only(dict.fromkeys(self._evaluators, 0), busy)
        return self._evaluators

    def expected_evaluators(self) -> int:
        return len(self._evaluators) - len(self.test_silos.intersection(self._evaluators) if self.test_silos else ())

    def wait_ends_at(self, since: float, patience: float, for_failed: float = math.inf) -> float:
        """Returns ``since``, because clients that are missing now may be so for hours."""
        return since

    def to_json(self) -> dict[str, Any]:
        return super().to_json() | (self._presence.to_json() if self._presence else {})

    def restore(self, data: Mapping[str, Any]) -> None:
        super().restore(data)
        if self._presence:
            self._presence.restore(data)

    def _counted(self, busy: Collection[str]) -> dict[str, int]:
        """Returns the examples of every client that can be selected."""
        if not self._everybody:
            self._numbers = {self._name(number): number for number in range(self._size)}
            self._everybody = dict(zip(self._numbers, self._examples(list(self._numbers)), strict=True))
        there = self._presence.is_there if self._presence else None
        barred = {*busy, *self.test_silos}
        return {
            name: examples
            for name, examples in self._everybody.items()
            if examples and name not in barred and (there is None or there(self._numbers[name]))
        }

    def _draw(self, count: int, busy: Collection[str], stream: str) -> Collection[int]:
        """Returns ``count`` clients that can be selected, or all of them if there are fewer."""
        generator = random.Random(stream)
        if self._presence is None:
            drawn = generator.sample(range(self._size), min(self._size, count + len(busy)))
            return [number for number in drawn if self._name(number) not in busy][:count] if busy else drawn
        there = self._presence.is_there
        found = draw(self._size, count, generator, lambda n: there(n) and not (busy and self._name(n) in busy))
        self._presence.selected(found)
        return found

    def _connect_only(self, cohort: dict[str, int], busy: Collection[str]) -> None:
        """Hold these clients as connected members and forget those of earlier rounds that do not train any more."""
        at_work = {silo: self.sessions[silo] for silo in busy if silo in self.sessions}
        self.sessions = at_work | {silo: ConnectedMember(SESSION, examples) for silo, examples in cohort.items()}
        self._absent_since.clear()


def draw(size: int, count: int, generator: random.Random, is_there: Callable[[int], bool]) -> list[int]:
    """Returns ``count`` different numbers below ``size`` that are there, or all of them if there are fewer."""
    asked: set[int] = set()
    found: list[int] = []
    while len(found) < count and 2 * len(asked) <= size and size:
        client = generator.randrange(size)
        if client not in asked:
            asked.add(client)
            if is_there(client):
                found.append(client)
    if len(found) < count:  # most of what would be drawn was asked already
        rest = [client for client in range(size) if client not in asked]
        generator.shuffle(rest)
        found += itertools.islice(filter(is_there, rest), count - len(found))
    return found


def panel_of(size: int, count: int, seed: int) -> list[int]:
    """Returns the numbers of the clients that evaluate."""
    return sorted(random.Random(f"{seed}/evaluation").sample(range(size), count))
