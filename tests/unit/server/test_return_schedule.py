"""Devices that are sent away come back no faster than the server can admit them."""

import heapq
import random
from collections import Counter

from umbel.server.members import join_limit
from umbel.server.members.return_schedule import ReturnSchedule


def test_a_pool_of_100_000_stays_below_the_join_limit_while_no_round_opens() -> None:
    schedule, generator = ReturnSchedule(), random.Random(1)
    arrivals = [number / 100 for number in range(100_000)]
    per_minute: Counter[int] = Counter()
    while (now := arrivals[0]) < 2400:
        per_minute[int(now // 60)] += 1
        heapq.heapreplace(arrivals, now + schedule.delay(generator.uniform(30, 90), now))
    assert max(per_minute.values()) / 60 < join_limit.RATE
    assert 100 < per_minute[39] / 60 < 150, "and devices keep coming"


def test_a_small_pool_and_a_long_rest_keep_their_delays() -> None:
    schedule = ReturnSchedule()
    assert {schedule.delay(30.0, now=0) for _ in range(2000)} == {30.0}
    assert schedule.delay(86_400.0, now=0) == 86_400
    assert schedule.delay(1.0, now=31) == 1, "those who are back no longer count"
