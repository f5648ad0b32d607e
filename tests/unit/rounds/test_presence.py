"""Devices that may train only at some hours, and only once in a while."""

import pytest
from manifests import job_manifest

from umbel.job import parse, resolve
from umbel.rounds.members.population import Population
from umbel.rounds.members.presence import HOUR, Presence
from umbel.rounds.members.virtual_pool import VirtualPool

NIGHTS = [0.3] * 6 + [0.0] * 18


class Clock:
    now = 0.0

    def __call__(self) -> float:
        return self.now


def population(size: int, clock: Clock, eligible: list[float], rest: float = 0.0) -> Population:
    presence = Presence(eligible, rest, seed=1, clock=clock)
    return Population(size, name=str, examples=lambda names: [1] * len(names), panel=1, seed=1, presence=presence)


def chosen(of: Population, count: int, round: int) -> set[int]:
    return {int(name) for name in of.select_cohort(count, by_examples=False, seed=1, round=round, attempt=1)}


def test_the_number_of_present_clients_follows_the_hour() -> None:
    clock = Clock()
    presence = Presence(NIGHTS, 0.0, seed=1, clock=clock)
    there = {client for client in range(5000) if presence.is_available(client)}
    assert len(there) == pytest.approx(1500, rel=0.1)
    assert presence.count(5000) == 1500
    clock.now = HOUR
    others = {client for client in range(5000) if presence.is_available(client)}
    assert len(there & others) == pytest.approx(450, rel=0.25), "they are drawn anew"
    clock.now = 30 * HOUR  # six in the morning of the second day
    assert (presence.count(5000), presence.is_available(min(there))) == (0, False)


def test_only_present_clients_are_selected() -> None:
    clock = Clock()
    members = population(15_000_000, clock, NIGHTS)
    presence = Presence(NIGHTS, 0.0, seed=1, clock=clock)
    cohort = chosen(members, 1000, 1)
    assert len(cohort) == 1000
    assert all(map(presence.is_available, cohort))


def test_nobody_is_selected_again_before_it_has_rested() -> None:
    clock = Clock()
    members = population(100, clock, [], rest=HOUR)
    first, second = (chosen(members, 40, round) for round in (1, 2))
    assert not first & second
    available, _ = members.available_totals()
    assert available == 20
    assert chosen(members, 40, 3) == set(range(100)) - first - second, "these are all that are left"
    clock.now = HOUR
    available, _ = members.available_totals()
    assert available == 100


def test_resting_devices_do_not_keep_the_others_from_a_pool() -> None:
    """When 40 of 100 devices rest, about 24 of the other 60 are still eligible."""
    spec = {"app": {"client": "client:app"}, "pool": {"name": "phones"}, "rounds": {"total": 1, "updates": 100}}
    job = resolve(parse(job_manifest("job", spec | {"privacy": {"minCohort": 100}})))
    presence = Presence([0.4], 0.0, seed=1, clock=Clock())
    for device in range(40):
        presence.rest(device, HOUR)
    pool = VirtualPool(job, 100, name=str, examples=lambda names: [1] * len(names), presence=presence, timed=True)
    assert set(pool.available()) == {str(device) for device in range(40, 100) if presence.is_available(device)}
    assert len(pool.available()) == pytest.approx(24, abs=8)
