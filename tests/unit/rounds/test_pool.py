"""Devices of a pool with the real engine: who is selected, who is sent away, and that nothing is kept about them."""

import heapq
import random
from collections import Counter

from unit.rounds.play import last, of

from umbel.rounds import actions as do
from umbel.rounds.members.pool_membership import Pace, PoolMembership

from .pool_rounds import phones, play, sent_away


def test_a_round_takes_as_many_devices_as_it_wants_of_those_that_are_there() -> None:
    it = play()
    it.join(*phones(1, 2))
    assert it.phase == "Gathering"
    it.join(*phones(3, 4, 5))
    assert len(last(it.done, do.OpenRound).cohort) == 3
    it.whole_round()
    opened = last(it.done, do.OpenRound)
    assert (opened.round, len(opened.cohort)) == (2, 3)


def test_only_devices_of_the_pool_are_members() -> None:
    it = play()
    (ended,) = of(it.join("silo-1", "tablets/1"), do.EndSession)[:1]
    assert ended.reason == "NOT_A_MEMBER"
    assert it.engine.view(it.now).connected == 0


def test_the_operators_list_of_members_is_not_for_a_pool() -> None:
    from umbel.rounds import events as ev

    it = play()
    it.join(*phones(1, 2, 3))
    it.tell(ev.MembersChanged(frozenset()))
    it.whole_round()
    assert last(it.done, do.OpenRound).round == 2


def test_early_and_late_devices_have_the_same_chance_to_stay() -> None:
    """400 devices arrive one after the other, and 40 of them can stay. This is tried 100 times."""
    stayed: Counter[int] = Counter()
    for seed in range(100):
        pool = PoolMembership("phones", updates=40, waiting=40, rest=0.0, seed=seed, now=0.0)
        for number in range(400):
            pool.join(f"phones/{number}", number, 10)
        # Count those that have stayed by the quarter in which they arrived.
        stayed.update(int(name.partition("/")[2]) // 100 for name in pool.available())
        assert len(pool.available()) == 40
    assert all(880 < count < 1120 for count in stayed.values()), stayed  # 1000 each, with a deviation of 27


def test_a_device_with_a_task_is_not_sent_away() -> None:
    it = play(updates=3, waiting=3)
    it.join(*phones(1, 2, 3))
    away = sent_away(it.join(*phones(*range(4, 50))))
    assert len(away) == 46
    assert not away.keys() & last(it.done, do.OpenRound).cohort.keys()
    assert all(seconds > 0 for seconds in away.values())


def test_a_device_rests_after_its_round() -> None:
    it = play(rest=3600.0)
    it.join(*phones(*range(12)))
    seen: set[str] = set()
    for _ in range(4):
        cohort = last(it.done, do.OpenRound).cohort.keys()
        assert not cohort & seen
        seen |= cohort
        away = sent_away(it.whole_round())
        assert away.keys() <= seen
        assert all(seconds >= 3600.0 for seconds in away.values())
    assert it.phase == "Gathering"  # nobody is left


def test_a_small_pool_goes_on_with_the_devices_that_have_rested() -> None:
    it = play(rest=5.0)
    for number in range(1, 4):
        it.join(*phones(1, 2, 3))
        assert last(it.done, do.OpenRound).round == number
        away = sent_away(it.whole_round())
        assert away.keys() == set(phones(1, 2, 3))
        assert it.phase == "Gathering"


def test_a_device_that_rests_does_not_wait_after_it_has_lost_its_connection() -> None:
    it = play(rest=3600.0)
    it.join(*phones(1, 2, 3))
    it.leave(*phones(1))
    it.join(*phones(1))
    it.join(*phones(4, 5, 6))
    it.whole_round()
    assert set(last(it.done, do.OpenRound).cohort) == set(phones(4, 5, 6))


def test_nothing_is_kept_about_a_device_that_has_left() -> None:
    it = play()
    pool = it.engine._state.membership
    it.join(*phones(*range(100, 150)))
    it.whole_round()
    it.leave(*phones(*range(100, 150)))
    it.wait(400)
    it.join(*phones(1, 2, 3))
    it.whole_round()
    it.leave(*phones(1, 2, 3))
    # Search the text of all attributes, so that a new one cannot keep a name unnoticed.
    held = repr({name: vars(value) if name == "_idle" else value for name, value in vars(pool).items()})
    assert "phones/1" in held  # it takes part in the open round
    assert "phones/10" not in held
    assert "phones/14" not in held


def test_whatever_devices_do_the_counts_are_right() -> None:
    generator = random.Random(1)
    pool, session = PoolMembership("phones", updates=5, waiting=20, rest=0.0, seed=1, now=0.0), 0
    for _ in range(20_000):
        name = f"phones/{generator.randrange(60)}"
        current = pool.session_number(name) or 0
        match generator.randrange(6):
            case 0 | 1:
                session += 1
                pool.join(name, session, generator.randrange(1, 9))
            case 2:
                pool.leave(name, current, 0.0)
            case 3:
                pool.declare(name, current, generator.randrange(1, 9))
            case 4:
                pool.mark_ineligible(name)
            case 5 if generator.random() < 0.1:
                pool.select_cohort(5, by_examples=False, seed=1, round=1, attempt=1)
        available = pool.available()
        assert pool.available_totals() == (len(available), sum(available.values()))
        assert len(available) <= 20 + 5  # those with a task may be too many
        assert available.keys() <= pool.sessions.keys()


def test_as_many_devices_come_back_in_each_round_as_are_wanted() -> None:
    """50,000 devices, of which 1,000 are wanted in each round of a minute. Each comes back when it is told to."""
    generator = random.Random(3)
    pace = Pace(1000, generator)
    due = [generator.uniform(0, 600) for _ in range(50_000)]
    heapq.heapify(due)
    arrived = []
    for minute in range(1, 400):
        count = 0
        while due[0] < 60 * minute:
            pace.arrived()
            heapq.heapreplace(due, due[0] + pace.seconds())
            count += 1
        pace.round_opened()
        arrived.append(count)
    assert 700 < sum(arrived[-200:]) / 200 < 1400
    assert max(arrived[-200:]) < 3000
