"""A client that draws random numbers while it counts its examples gets those of a real silo."""

import random
from collections.abc import Callable

import numpy as np
import pytest

from umbel.sdk.seeding import seed_globals
from umbel.simulation.one_by_one import WATCHED, ExampleCounter


def by_torch() -> float:
    import torch

    return float(torch.rand(()))


@pytest.mark.parametrize("first", [0, WATCHED - 1, WATCHED + 70])
@pytest.mark.parametrize("draw", [random.random, np.random.rand, pytest.param(by_torch, marks=pytest.mark.frameworks)])
def test_counts_are_seeded_whichever_client_draws_first(draw: Callable[[], float], first: int) -> None:
    def count(silo: str) -> int:
        return int(1e6 * draw()) if int(silo) >= first else 1

    def in_a_real_silo(silo: str) -> int:
        seed_globals(7, 0, silo)
        return count(silo)

    draw()  # imports its library
    counting = ExampleCounter(count, 7, repeatable=True)
    for start in range(0, 2 * WATCHED, 50):
        cohort = [str(number) for number in range(start, start + 50)]
        assert counting.of(cohort) == [in_a_real_silo(silo) for silo in cohort]


def test_a_client_that_keeps_its_object_is_asked_once() -> None:
    asked = []

    def count(silo: str) -> int:
        asked.append(silo)
        return random.randint(1, 9) if len(asked) > WATCHED else 1

    counting, silos = ExampleCounter(count, 7, repeatable=False), [str(number) for number in range(2 * WATCHED)]
    counting.of(silos[:WATCHED])
    counting.of(silos[WATCHED:])
    assert asked == silos
