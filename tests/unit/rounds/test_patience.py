"""Rounds of hours: how long absent silos are waited for, edits of timeouts, and the warnings while a job runs."""

import pytest
from unit.rounds.long_rounds import PATIENCE, TIMEOUT, evaluate_and_release, long_rounds, round_without_s3, warned
from unit.rounds.play import Play, job, last, of, only

from umbel.manifest.resolve import gather_seconds
from umbel.rounds import actions as do
from umbel.rounds import events as ev
from umbel.rounds import reasons, warnings


@pytest.fixture
def play() -> Play:
    play = long_rounds()
    play.join_all()
    return play


# ---- defaults


@pytest.mark.parametrize(("timeout", "gather", "evaluation"), [(10, 60, 120), (600, 60, 600), (14_400, 1_440, 14_400)])
def test_the_defaults_follow_the_timeout(timeout: int, gather: int, evaluation: int) -> None:
    spec = job(rounds={"timeoutSeconds": timeout}).spec
    assert (gather_seconds(spec), spec.evaluation.timeout_seconds) == (gather, evaluation)


def test_a_pool_keeps_its_short_waits() -> None:
    rounds = {"timeoutSeconds": TIMEOUT, "updates": 5}
    spec = job(0, pool={"name": "phones"}, rounds=rounds, privacy={"allowSmallCohort": True}).spec
    assert (gather_seconds(spec), spec.evaluation.timeout_seconds) == (60, 120)


# ---- absent silos


def test_a_silo_that_has_gone_is_waited_for_once_from_the_start_of_its_absence(play: Play) -> None:
    play.whole_round()  # a quick one, so that only the patience applies
    play.leave("s3")
    play.wait(400)
    play.updates("s0", "s1", "s2")
    assert not of(play.wait(PATIENCE - 401), do.Commit)
    assert only(play.wait(1), do.Commit).outcomes.lost == 1
    evaluate_and_release(play)
    assert last(play.done, do.OpenRound).round == 3


def test_a_silo_that_the_quorum_needs_is_waited_for_until_the_deadline(play: Play) -> None:
    play.updates("s0", "s1")
    play.leave("s2", "s3")
    assert not of(play.wait(TIMEOUT - 1), do.Abandon)
    play.join("s2")
    play.update("s2")
    assert of(play.wait(1), do.Commit)


def test_a_silo_that_has_given_up_gets_only_the_short_waits(play: Play) -> None:
    play.updates("s0", "s1", "s2")
    play.leave("s3")
    play.tell(ev.ClientFailed("s3"))
    assert of(play.wait(15), do.Commit)
    evaluate_and_release(play)
    assert play.phase == "Gathering"
    assert only(play.wait(45), do.OpenRound).round == 2


def test_a_silo_whose_link_drops_between_training_and_evaluation_still_evaluates(play: Play) -> None:
    play.update("s3")
    play.leave("s3")
    play.updates("s0", "s1", "s2")
    play.committed()
    play.evaluate("s0", "s1", "s2")
    play.wait(PATIENCE - 1)
    assert only(play.join("s3"), do.SendTask).evaluation
    assert only(play.evaluate("s3"), do.CloseEvaluation).missing == 0


@pytest.mark.parametrize(("rounds", "waits"), [({}, TIMEOUT), ({"gatherSeconds": 30}, 30)])
def test_a_silo_that_loads_its_data_gets_a_timeout_unless_the_gathering_is_set(rounds: dict, waits: int) -> None:
    play = long_rounds(rounds=rounds)
    play.tell(ev.Loading("s3"))
    play.join("s0", "s1", "s2")
    assert not of(play.wait(waits - 1), do.OpenRound)
    assert of(play.wait(1), do.OpenRound)


def test_a_client_that_crashes_again_and_again_while_it_loads_is_waited_for_once() -> None:
    play = long_rounds()
    play.join("s0", "s1", "s2")
    for session in range(100, 104):
        play.tell(ev.Loading("s3"))
        play.tell(ev.Left("s3", session))
        play.wait(300)
    assert of(play.done, do.OpenRound)


@pytest.mark.parametrize(("reconnected", "is_awaited"), [(True, True), (False, False)])
def test_a_link_may_drop_often_but_no_client_crash_often(play: Play, reconnected: bool, is_awaited: bool) -> None:
    play.updates("s0", "s1", "s2")
    for session in (100, 101):
        play.leave("s3")
        play.wait(300)
        play.sessions["s3"] = session
        play.tell(ev.Joined("s3", session, 10, reconnected))
    play.leave("s3")
    assert not of(play.done, do.Commit)
    assert bool(of(play.wait(15), do.Commit)) != is_awaited


def test_a_sampled_round_is_tried_again_with_other_silos_after_one_patience() -> None:
    play = Play(job(10, rounds={"timeoutSeconds": TIMEOUT, "updates": 3, "overSelection": 1}))
    play.join_all()
    dead, *others = last(play.done, do.OpenRound).cohort
    play.leave(dead)
    play.updates(*others)
    assert only(play.wait(PATIENCE), do.OpenRound).attempt == 2


@pytest.mark.parametrize("returns", [True, False])
def test_after_an_outage_of_all_silos_a_sampled_cohort_has_one_patience_to_return(returns: bool) -> None:
    play = Play(job(10, rounds={"timeoutSeconds": TIMEOUT, "updates": 3, "overSelection": 1}))
    play.join_all()
    cohort = last(play.done, do.OpenRound).cohort
    others = sorted(play.sessions.keys() - cohort.keys())
    play.leave(*cohort, *others)
    play.wait(3 * PATIENCE)
    play.join(*others)
    play.wait(PATIENCE - 1)
    assert not of(play.done, do.Abandon)
    if returns:
        play.join(*cohort)
        play.updates(*cohort)
        assert only(play.done, do.Commit).attempt == 1
    else:
        assert only(play.wait(1), do.OpenRound).attempt == 2


@pytest.mark.parametrize(("absent_before", "is_awaited"), [(0, True), (PATIENCE, False)])
def test_an_outage_of_all_silos_drops_none_and_revives_none(play: Play, absent_before: int, is_awaited: bool) -> None:
    play.whole_round()  # a quick one, so that only the patience applies
    play.leave("s3")
    play.wait(absent_before)
    play.leave("s0", "s1", "s2")
    play.wait(3 * PATIENCE)
    play.join("s0", "s1", "s2")
    assert bool(of(play.updates("s0", "s1", "s2"), do.Commit)) != is_awaited


def test_after_an_outage_of_all_silos_the_next_attempt_waits_for_more_than_a_quorum(play: Play) -> None:
    play.leave("s0", "s1", "s2", "s3")
    play.wait(TIMEOUT)
    play.wait(3 * PATIENCE)
    play.join("s0", "s1", "s2")
    assert len(only(play.join("s3"), do.OpenRound).cohort) == 4


def test_members_go_on_with_their_work_only_if_the_round_is_tried_again(play: Play) -> None:
    play.updates("s0", "s1")
    assert {cancel.repeats for cancel in of(play.wait(TIMEOUT), do.SendCancel)} == {True}
    play.updates("s0", "s1", "s2")
    assert not only(play.wait(TIMEOUT), do.SendCancel).repeats


# ---- edits


def test_a_longer_timeout_extends_the_open_round_and_its_wrap_up(play: Play) -> None:
    play.updates("s0", "s1", "s2")
    assert of(play.wait(TIMEOUT - 10), do.SendWrapUp)
    extension = only(play.tell(ev.SettingsEdited({"timeoutSeconds": 2 * TIMEOUT})), do.SendExtension)
    assert (extension.silo, extension.seconds_left) == ("s3", TIMEOUT + 10)
    actions = play.wait(TIMEOUT + 9)
    assert of(actions, do.SendWrapUp)
    assert not of(actions, do.Commit)
    assert of(play.wait(1), do.Commit)


def test_a_shorter_timeout_applies_from_the_next_round(play: Play) -> None:
    assert not of(play.tell(ev.SettingsEdited({"timeoutSeconds": 100})), do.SendExtension)
    assert not of(play.tell(ev.SettingsEdited({"timeoutSeconds": 200})), do.SendExtension)
    assert play.engine.view(play.now).seconds_left == TIMEOUT
    play.whole_round()
    assert play.engine.view(play.now).seconds_left == 200


def test_a_longer_timeout_extends_the_open_evaluation(play: Play) -> None:
    play.updates("s0", "s1", "s2", "s3")
    play.committed()
    extensions = of(play.tell(ev.SettingsEdited({"evaluationTimeoutSeconds": 3 * TIMEOUT})), do.SendExtension)
    assert [(it.evaluation, it.seconds_left) for it in extensions] == [(True, 3 * TIMEOUT)] * 4


def test_an_edited_timeout_survives_a_restart_and_sets_the_patience(play: Play) -> None:
    play.whole_round()  # a quick one, so that only the patience applies
    play.tell(ev.SettingsEdited({"timeoutSeconds": 2 * TIMEOUT, "gatherSeconds": ev.UNSET}))
    play = play.restart()
    play.join("s0", "s1", "s2")
    assert not of(play.wait(2 * PATIENCE - 1), do.OpenRound)
    assert {task.seconds_left for task in of(play.wait(1), do.SendTask)} == {2 * TIMEOUT}


# ---- warnings


def test_two_rounds_without_a_slow_silo_give_a_warning_that_becomes_a_count(play: Play) -> None:
    round_without_s3(play)
    assert not warned(play)
    round_without_s3(play)
    text = "in consecutive rounds, 1 silo did not finish in 10000 s: raise spec.rounds.timeoutSeconds"
    assert warned(play) == warned(play.restart()) == {warnings.SILOS_MISSING: f"2 of 2 rounds lacked a silo; {text}"}
    play.whole_round()
    assert warned(play)[warnings.SILOS_MISSING].startswith("2 of 3 rounds lacked a silo; in 2, a silo was still")


def test_two_rounds_without_a_dead_silo_give_a_warning(play: Play) -> None:
    play.leave("s3")
    round_without_s3(play)
    round_without_s3(play)
    assert "1 silo did not take part" in warned(play)[warnings.SILOS_MISSING]
    assert last(play.done, do.Commit).outcomes.absent == 1


def test_a_job_that_asks_only_some_silos_has_no_such_warning() -> None:
    play = long_rounds(rounds={"updates": 3})
    play.join_all()
    for _ in range(3):
        play.whole_round()
    assert not warned(play)


def test_late_evaluations_give_a_warning_that_stays_at_the_end() -> None:
    play = long_rounds(total=3, evaluation={"timeoutSeconds": 50})
    play.join_all()
    for _ in range(2):
        assert not warned(play)
        play.updates("s0", "s1", "s2", "s3")
        play.committed()
        play.evaluate("s0", "s1", "s2")
        play.wait(50)
        play.evaluated()
    assert "did not evaluate in 50 s" in warned(play)[warnings.EVALUATIONS_LATE]
    play.whole_round()
    assert play.reason == reasons.ALL_ROUNDS_COMMITTED
    assert warned(play)[warnings.EVALUATIONS_LATE].startswith("2 of the evaluations lacked a late silo")


def test_after_a_late_evaluation_the_next_round_has_time_for_its_end() -> None:
    play = long_rounds(evaluation={"timeoutSeconds": 50})
    play.join_all()
    play.updates("s0", "s1", "s2", "s3")
    play.committed()
    play.evaluate("s0", "s1", "s2")
    play.wait(50)
    assert {task.seconds_left for task in of(play.evaluated(), do.SendTask)} == {2 * TIMEOUT}
    play.whole_round()
    assert play.engine.view(play.now).seconds_left == TIMEOUT


def test_a_silo_that_still_trains_is_not_counted_as_slow_to_evaluate(play: Play) -> None:
    for _ in range(2):
        play.updates("s0", "s1", "s2")
        play.wait(TIMEOUT)
        play.committed()
        play.evaluate("s0", "s1", "s2")
        play.wait(TIMEOUT)
        play.evaluated()
    assert list(warned(play)) == [warnings.SILOS_MISSING]
    assert play.engine.view(play.now).seconds_left == TIMEOUT


def rounds_of(play: Play, seconds: float, count: int, **metrics: float) -> None:
    for _ in range(count):
        play.wait(seconds)
        play.whole_round(**metrics)


def test_the_expected_end_follows_the_pace_and_not_the_wait_for_silos() -> None:
    play = long_rounds()
    play.wait(50_000)
    play.join_all()
    assert play.engine.view(play.now).seconds_to_end is None
    rounds_of(play, 3_000, 2)
    play.wait(1_000)
    assert play.engine.view(play.now).seconds_to_end == 8 * 3_000 - 1_000


@pytest.mark.parametrize(("seconds", "warns"), [(2_900, False), (3_100, True)])
def test_the_warning_about_the_deadline_follows_the_pace(seconds: int, warns: bool) -> None:
    play = long_rounds(activeDeadlineSeconds=30_000)
    play.join_all()
    rounds_of(play, seconds, 2)
    assert (warnings.DEADLINE_TOO_NEAR in warned(play)) == warns
    play.tell(ev.SettingsEdited({"activeDeadlineSeconds": 40_000}))
    assert not warned(play)


def test_a_job_whose_total_is_only_a_cap_is_warned_in_its_last_quarter() -> None:
    stop = {"stopWhen": {"metric": "loss", "atMost": 0.1}}
    play = long_rounds(total=100, rounds=stop, activeDeadlineSeconds=30_000)
    play.join_all()
    rounds_of(play, 3_000, 7, loss=1.0)
    assert not warned(play)
    rounds_of(play, 3_000, 1, loss=1.0)
    assert "unless it stops early" in warned(play)[warnings.DEADLINE_TOO_NEAR]
