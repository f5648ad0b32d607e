"""Which upload is ended to make room for waiting ones, and how many updates then arrive. Time is virtual."""

import math

import pytest
from hypothesis import assume, given, settings
from hypothesis import strategies as st

from umbel.server.uploads.slow_uploads import RunningUpload, upload_to_end

from .lines import Line, play

SECONDS = st.floats(1, 200)
MB = 2**20


@pytest.mark.parametrize(
    ("seconds", "whole"), [(6, 10), (12, 10), (13, 8), (14, 8), (20, 6), (30, 4), (45, 2), (59, 2)]
)
def test_as_many_equally_slow_uploads_finish_as_fit_into_the_round(seconds: float, whole: int) -> None:
    """There are two buffers, and the round lasts a minute."""
    assert len(play([Line(seconds)] * 10, slots=2, timeout=60)[0]) == whole


@settings(max_examples=30)
@given(seconds=st.floats(1, 100), count=st.integers(1, 30), slots=st.integers(1, 5), timeout=st.floats(20, 200))
def test_equal_lines_are_served_in_turn(seconds: float, count: int, slots: int, timeout: float) -> None:
    turns = math.floor(timeout / seconds)
    assume(1e-6 < timeout / seconds - turns < 1 - 1e-6)  # else a rounding error decides about the last turn
    whole, ended = play([Line(seconds)] * count, slots, timeout)
    assert len(whole) >= min(count, slots * turns)
    assert seconds > timeout / 2 or not ended or len(whole) == min(count, slots * turns)


@settings(max_examples=30)
@given(mbit=st.permutations([0.5, 1, 2, 4, 8, 10, 20, 50, 80, 100]))
def test_ten_uploads_at_different_rates_all_finish(mbit: list[float]) -> None:
    """3 MB, with room for two: the slowest takes 48 s, all one after the other 98 s."""
    assert len(play([Line(24 / rate) for rate in mbit], slots=2, timeout=100)[0]) == 10


@settings(max_examples=30)
@given(line=SECONDS, timeout=SECONDS, slots=st.integers(1, 5))
def test_an_upload_may_take_the_whole_round_if_no_other_waits(line: float, timeout: float, slots: int) -> None:
    assert play([Line(line)] * slots, slots, timeout) == (set(range(slots)) if line <= timeout else set(), 0)


@settings(max_examples=30)
@given(trickling=st.integers(1, 6), honest=st.integers(1, 8), slots=st.integers(1, 3))
def test_trickling_uploads_do_not_block_the_others(trickling: int, honest: int, slots: int) -> None:
    lines = [Line(1e9)] * trickling + [Line(4, ready=1)] * honest
    whole, _ = play(lines, slots, timeout=120)
    assert whole == set(range(trickling, trickling + honest))


def test_a_line_that_starts_slowly_is_not_taken_for_a_slow_one() -> None:
    lines = [Line(14, slow_start=6)] * 8
    assert play(lines, slots=2, timeout=60) == (set(range(8)), 0)


def test_times_from_earlier_rounds_let_fast_uploads_go_first() -> None:
    lines = [Line(50), *[Line(5)] * 10]
    known: dict[int, float] = {}
    play(lines, slots=1, timeout=60, known=known)
    assert len(play(lines, slots=1, timeout=60, known={0: 50, **dict.fromkeys(range(1, 11), 5)})[0]) == 10


def running(megabytes: float, elapsed: float, silent: float = 0.0) -> RunningUpload:
    return RunningUpload(int(megabytes * MB), 100 * MB, elapsed, left=600, silent=silent)


def test_a_silent_upload_is_ended_when_another_waits() -> None:
    uploads = [running(50, elapsed=20, silent=1), running(50, elapsed=20, silent=11)]
    assert upload_to_end(uploads, [None], []) == 1
    assert upload_to_end(uploads, [], []) is None


@pytest.mark.parametrize("megabytes", [1 / MB, 1, 3])
def test_an_upload_that_stalls_early_is_ended_even_if_the_others_are_fast(megabytes: float) -> None:
    """One place is enough for the others to arrive in time, but they need not wait for a silent upload."""
    uploads = [running(megabytes, elapsed=12, silent=11), running(50, elapsed=1)]
    assert upload_to_end(uploads, [2.0], [2.0]) == 0


def test_a_slow_first_frame_allows_more_time_for_the_second() -> None:
    """Older clients at 1 Mbit/s: nothing has come since the first 2 MiB, which took 17 s."""
    assert not running(2, elapsed=33, silent=16).has_stopped


def test_a_frame_on_a_slow_line_takes_its_time() -> None:
    """Older clients send frames of 2 MiB: at 1 Mbit/s one comes every 17 s."""
    assert upload_to_end([running(50, elapsed=425, silent=16)], [None], []) is None


def test_an_upload_has_five_seconds_for_its_first_byte() -> None:
    assert upload_to_end([running(0, elapsed=4.9)], [None], []) is None
    assert upload_to_end([running(0, elapsed=5.1)], [None], []) == 0
