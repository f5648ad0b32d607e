"""Pauses grow between tries, and differ between processes that failed together."""

from itertools import pairwise

from umbel.common.backoff import Backoff, pause


def test_pauses_double_up_to_the_longest() -> None:
    assert [pause(failures, 1.0, 10.0, fixed=1.0) for failures in range(7)] == [1, 1, 2, 4, 8, 10, 10]
    assert pause(100_000, 1.0, 10.0, fixed=1.0) == 10


def test_only_the_fixed_share_of_a_pause_is_certain() -> None:
    found = [pause(1, 8.0, 8.0, fixed=0.25) for _ in range(100)]
    assert all(2 <= each <= 8 for each in found)
    assert len(set(found)) > 1


def test_pauses_start_anew_after_a_success_or_a_long_try() -> None:
    backoff = Backoff(first=1.0, longest=8.0, fixed=1.0)
    assert [backoff.next() for _ in range(3)] == [1, 2, 4]
    backoff.reset()
    assert [backoff.after(seconds) for seconds in (0.0, 7.9, 8.0)] == [1, 2, 1]


def test_a_pause_is_not_shorter_than_the_other_side_asked_for() -> None:
    backoff = Backoff(first=1.0, longest=8.0)
    found = [backoff.after(0.0, least=90.0) for _ in range(10)]
    assert all(90 <= each <= 135 for each in found)
    assert any(one != other for one, other in pairwise(found))
