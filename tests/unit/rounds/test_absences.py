"""An absent silo is waited for as long as a round takes, and the rounds without one are counted."""

import pytest
from unit.rounds.long_rounds import PATIENCE, TIMEOUT, evaluate_and_release, long_rounds, round_without_s3, warned
from unit.rounds.play import Play, job, of

from umbel.rounds import actions as do
from umbel.rounds import events as ev
from umbel.rounds.engine import UNSAVED_SECONDS
from umbel.rounds.warnings import SILOS_MISSING

OTHERS = ("s0", "s1", "s2")
ROUND = 7_000


def after_a_round(seconds: float = ROUND, total: int = 30) -> Play:
    play = long_rounds(total)
    play.join_all()
    play.wait(seconds)
    play.whole_round()
    return play


def assert_comes_after(seconds: float, action: type, play: Play) -> None:
    assert not of(play.wait(seconds - 1), action)
    assert of(play.wait(1), action)


@pytest.mark.parametrize(("last_round", "wait"), [(ROUND, ROUND), (10, PATIENCE)])
def test_a_dead_silo_delays_the_job_once_by_a_round(last_round: int, wait: int) -> None:
    play = after_a_round(last_round)
    play.leave("s3")
    play.updates(*OTHERS)
    assert_comes_after(wait, do.Commit, play)
    evaluate_and_release(play)
    assert of(play.whole_round(), do.OpenRound)


@pytest.mark.parametrize("has_long_round", [False, True])
def test_the_wait_is_one_timeout_at_first_and_at_most(has_long_round: bool) -> None:
    play = after_a_round(1.5 * TIMEOUT) if has_long_round else long_rounds()
    play.join_all()
    play.updates(*OTHERS)
    play.wait(4_000)
    play.leave("s3")
    assert_comes_after(TIMEOUT - 4_000, do.Commit, play)  # the deadline stays
    play.committed()
    play.evaluate(*OTHERS)
    assert_comes_after(4_000, do.CloseEvaluation, play)


def test_a_restarted_server_waits_a_round_but_not_again_for_a_dead_silo() -> None:
    play = after_a_round().restart()
    play.join(*OTHERS)
    assert_comes_after(ROUND, do.OpenRound, play)
    for _ in range(2):
        play = play.restart()
        play.wait(120)  # it saves its state before any silo is back
        play.join(*OTHERS)
        assert_comes_after(PATIENCE, do.OpenRound, play)


def test_a_wait_goes_on_through_restarts() -> None:
    play = after_a_round()
    play.leave("s3")
    for _ in range(2):
        play.wait(2_000)
        play = play.restart()
        play.join(*OTHERS)
    assert not of(play.wait(ROUND - 4_000 - 1), do.OpenRound)
    assert of(play.wait(1 + 2 * UNSAVED_SECONDS), do.OpenRound)  # each restart forgets the time since the last save


def test_a_silo_that_is_lost_with_the_server_gets_a_whole_wait_beside_a_dead_one() -> None:
    play = Play(job(5, rounds={"timeoutSeconds": TIMEOUT, "quorum": 3}))
    play.join_all()
    play.wait(ROUND)
    play.whole_round()
    play.leave("s3")
    play.wait(ROUND - 1)
    play = play.restart()
    play.join(*OTHERS)  # and not s4
    assert_comes_after(ROUND, do.OpenRound, play)


def test_the_wait_is_paused_while_no_silo_reaches_a_restarted_server() -> None:
    play = after_a_round().restart()
    play.wait(2 * ROUND)
    assert not of(play.join(*OTHERS), do.OpenRound)
    assert_comes_after(ROUND, do.OpenRound, play)


def test_a_round_is_measured_through_a_restart() -> None:
    play = after_a_round(10)
    play.wait(ROUND)
    play = play.restart()
    play.join_all()
    play.whole_round()  # the silos have kept their work
    play.leave("s3")
    play.updates(*OTHERS)
    assert_comes_after(ROUND, do.Commit, play)


def test_scattered_rounds_warn_while_they_are_a_tenth_and_again_at_the_end() -> None:
    play = after_a_round()
    warned_after = []
    for number in range(2, 31):
        round_without_s3(play) if number in (2, 5) else play.whole_round()
        warned_after += [number] if SILOS_MISSING in warned(play) else []
    assert warned_after == [*range(5, 21), 30]
    assert warned(play.restart())[SILOS_MISSING].startswith("2 of 30 rounds lacked a silo; in 2, a silo was still")


def test_a_silo_that_withdraws_is_not_waited_for_but_is_counted() -> None:
    play = after_a_round(total=2)
    play.updates(*OTHERS)
    assert of(play.tell(ev.MembersChanged(frozenset(OTHERS))), do.Commit)
    evaluate_and_release(play)
    assert warned(play)[SILOS_MISSING].startswith("1 of 2 rounds lacked a silo; in 1, a silo was absent")


def test_an_attempt_whose_commit_fails_is_not_counted() -> None:
    play = after_a_round(total=2)
    play.updates(*OTHERS)
    play.decline("s3")
    play.commit_failed("disk_full")
    play.whole_round()
    assert (play.phase, warned(play)) == ("Complete", {})


def test_the_warning_of_rounds_in_a_row_waits_for_the_commit_like_the_count() -> None:
    play = after_a_round()
    round_without_s3(play)
    play.updates(*OTHERS)
    assert of(play.wait(TIMEOUT), do.Commit)
    assert SILOS_MISSING not in warned(play)
    play.committed()
    assert warned(play)[SILOS_MISSING].startswith("2 of 3 rounds lacked a silo; in consecutive rounds")


def test_a_wait_beyond_the_quorum_is_not_told_as_a_lost_quorum() -> None:
    play = after_a_round().restart()
    play.join(*OTHERS)
    message = "3 of 4 silos are connected; the job waits for the others for a while, and then continues without them"
    assert play.engine.view(play.now).message == message


def test_the_state_of_an_earlier_release_counts_only_the_later_rounds() -> None:
    play = after_a_round(total=3)
    play = play.restart({name: value for name, value in play.engine.snapshot().items() if name != "absences"})
    play.join_all()
    round_without_s3(play)
    play.whole_round()
    assert warned(play)[SILOS_MISSING].startswith("1 of the last 2 rounds lacked a silo")


def test_a_raised_timeout_is_not_called_too_short() -> None:
    play = after_a_round()
    round_without_s3(play)
    round_without_s3(play)
    assert "raise" in warned(play)[SILOS_MISSING]
    play.tell(ev.SettingsEdited({"timeoutSeconds": 2 * TIMEOUT}))
    assert "raise" not in warned(play)[SILOS_MISSING]
