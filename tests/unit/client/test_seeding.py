"""Seeds that are computed for many silos at once are those of each silo."""

import pytest

from umbel.sdk.seeding import FEW, seeds_of, sequence


@pytest.mark.parametrize("seed", [0, 2**32 - 1, 2**40])
@pytest.mark.parametrize("count", [1, FEW, 100])
def test_seeds_of_many_silos_are_those_of_each(seed: int, count: int) -> None:
    silos = [f"client-{number}" for number in range(count)]
    assert seeds_of(seed, 7, silos) == [sequence(seed, 7, silo).generate_state(3).tolist() for silo in silos]
