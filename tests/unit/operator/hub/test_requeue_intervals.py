"""A single change is handled at once, a burst by one pass, and each of many servers is polled less often."""

from umbel_operator.hub.planning import requeue_intervals


def test_an_idle_loop_reacts_at_once() -> None:
    assert requeue_intervals.settle_seconds(since=60.0, took=0.05, jitter=1.5) == 0.0


def test_a_busy_loop_waits_for_a_burst_to_end_and_rests_as_long_as_it_worked() -> None:
    assert requeue_intervals.settle_seconds(since=0.0, took=0.01, jitter=1.0) == requeue_intervals.SETTLE_SECONDS
    assert requeue_intervals.settle_seconds(since=0.0, took=2.0, jitter=1.0) == 2.0
    assert requeue_intervals.settle_seconds(since=0.5, took=2.0, jitter=1.0) == 1.5


def test_each_server_is_polled_every_second_until_there_are_many() -> None:
    assert requeue_intervals.poll_seconds(0) == requeue_intervals.poll_seconds(50) == 1.0
    assert requeue_intervals.poll_seconds(1000) == 20.0
