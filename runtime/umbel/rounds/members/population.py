"""The members of a simulated job, of which there may be billions.

Only the clients that take part in the open round or evaluation are held in memory, as connected members. All others are
numbers below the size of the population.
"""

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
    """The clients of a simulation, which are all available at any time unless ``presence`` says otherwise.

    A client without examples neither trains nor evaluates, because a real client without examples could not join.

    Args:
        size: The number of clients.
        name: Turns a number below ``size`` into a client's name.
        examples: Returns the number of examples of each named client. Called only for the members of a cohort.
        panel: The number of clients that evaluate. The same clients evaluate every model, so that a curve shows changes
            in the model and not in the sample.
        listed: Whether the clients are the silos of the manifest, which are selected exactly as a server selects them.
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
        self._all_examples: dict[str, int] = {}  # of every client by name, once all are counted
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
            candidates = self._list_candidates(busy)
            cohort = select(candidates, count, by_examples=by_examples, seed=seed, round=round, attempt=attempt)
            if self._presence:
                self._presence.selected([self._numbers[name] for name in cohort])
            self._connect_only(cohort, busy)
            return cohort
        cohort = self._draw_with_examples(count, busy, f"{seed}/{round}/{attempt}")
        self._connect_only(cohort, busy)
        return cohort

    def _draw_with_examples(self, count: int, busy: Collection[str], stream: str) -> dict[str, int]:
        """Draws ``count`` clients, and then others in place of those that have no examples."""
        cohort: dict[str, int] = {}
        while True:
            names = [self._name(number) for number in sorted(self._draw(count - len(cohort), busy, stream))]
            counts = self._examples(names)
            cohort |= {name: examples for name, examples in zip(names, counts, strict=True) if examples}
            if all(counts):
                return cohort
            # The next draw leaves out all who were drawn so far, and has a seed of its own.
            busy = {*busy, *names}
            stream = f"{stream}+"

    def select_test_silos(self) -> dict[str, int]:
        names = sorted(self.test_silos)
        examples = dict(zip(names, self._examples(names), strict=True))
        self._connect_only(examples, set(self.sessions))
        return examples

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

    def _list_candidates(self, busy: Collection[str]) -> dict[str, int]:
        """Returns the examples of every client that can be selected."""
        if not self._all_examples:
            self._numbers = {self._name(number): number for number in range(self._size)}
            self._all_examples = dict(zip(self._numbers, self._examples(list(self._numbers)), strict=True))
        is_available = self._presence.is_available if self._presence else None
        barred = {*busy, *self.test_silos}
        return {
            name: examples
            for name, examples in self._all_examples.items()
            if examples and name not in barred and (is_available is None or is_available(self._numbers[name]))
        }

    def _draw(self, count: int, busy: Collection[str], stream: str) -> Collection[int]:
        """Returns ``count`` clients that can be selected, or all of them if there are fewer."""
        generator = random.Random(stream)
        if self._presence is None:
            # With as many spares as there are busy clients, enough remain once those are left out.
            drawn = generator.sample(range(self._size), min(self._size, count + len(busy)))
            return [number for number in drawn if self._name(number) not in busy][:count] if busy else drawn
        is_available = self._presence.is_available
        drawn = draw(self._size, count, generator, lambda n: is_available(n) and not (busy and self._name(n) in busy))
        self._presence.selected(drawn)
        return drawn

    def _connect_only(self, cohort: dict[str, int], busy: Collection[str]) -> None:
        """Hold these clients as connected members and forget those of earlier rounds that do not train any more."""
        at_work = {silo: self.sessions[silo] for silo in busy if silo in self.sessions}
        self.sessions = at_work | {silo: ConnectedMember(SESSION, examples) for silo, examples in cohort.items()}
        self._absent_since.clear()


def draw(size: int, count: int, generator: random.Random, is_available: Callable[[int], bool]) -> list[int]:
    """Returns ``count`` different available clients, as numbers below ``size``, or all of them if there are fewer."""
    tried: set[int] = set()
    chosen: list[int] = []
    # Rejection sampling needs no list of the population.
    while len(chosen) < count and 2 * len(tried) <= size and size:
        client = generator.randrange(size)
        if client not in tried:
            tried.add(client)
            if is_available(client):
                chosen.append(client)
    # Once half of all clients were tried, most draws would be repeats. Shuffling the others is faster then.
    if len(chosen) < count:
        untried = [client for client in range(size) if client not in tried]
        generator.shuffle(untried)
        chosen += itertools.islice(filter(is_available, untried), count - len(chosen))
    return chosen


def panel_of(size: int, count: int, seed: int) -> list[int]:
    """Returns the numbers of the clients that evaluate."""
    return sorted(random.Random(f"{seed}/evaluation").sample(range(size), count))
