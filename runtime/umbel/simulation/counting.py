"""Seeds the default generators for `num_examples`, unless the user's code does not draw from them there.

Seeding takes longer than most counts do. So the first clients are watched. If none of them has drawn a number, later
cohorts are counted without seeds, and the generators are checked once after each. If they have moved after all, that
cohort is counted again with its seeds, as is every later one.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from umbel.sdk.seeding import FEW, generator_states, seed_each, seeds_of

WATCHED = 200  # clients


class ExampleCounter:
    """A caller of `num_examples` for many clients, which seeds the random generators only if that is needed.

    Args:
        count: A function that asks one client for its number of examples.
        repeatable: Whether every call gets a new client object, so that a count can be repeated.
    """

    def __init__(self, count: Callable[[str], int], seed: int, *, repeatable: bool) -> None:
        self._count = count
        self._seed = seed
        self._needs_seeds = not repeatable
        self._watched = 0

    def of(self, silos: Sequence[str]) -> list[int]:
        if not self._needs_seeds and self._watched >= WATCHED and len(silos) >= FEW:
            counts = self._watch(silos)
            if not self._needs_seeds:
                return counts
        counts = []
        for silo, seeds in zip(silos, seeds_of(self._seed, 0, silos), strict=True):
            seed_each(*seeds)
            counts += [self._count(silo)] if self._needs_seeds or self._watched >= WATCHED else self._watch([silo])
        return counts

    def _watch(self, silos: Sequence[str]) -> list[int]:
        before = generator_states()
        counts = [self._count(silo) for silo in silos]
        self._needs_seeds = before is None or before != generator_states()
        self._watched += len(silos)
        return counts
