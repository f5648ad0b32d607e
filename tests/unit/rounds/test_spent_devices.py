"""The engine under maxParticipations: it invites only devices with participations left, and says when they run out."""

import json

import pytest
from unit.rounds.bounded_pool import NOISE, join, start
from unit.rounds.play import Play, job, last, of
from unit.rounds.pool_rounds import SMALL, phones, sent_away

from umbel.rounds import actions as do
from umbel.rounds import events as ev
from umbel.rounds.members.pool_membership import PoolMembership


def test_a_pool_that_has_run_out_says_so_and_goes_on_with_new_devices() -> None:
    play = start()
    join(play, 1, 2, 3, left=1)
    play.whole_round()
    play.declare("phones/1")  # a new number of examples gives no participation back
    assert not play.engine.view(play.now).warnings
    play.wait(30)
    view = play.engine.view(play.now)
    assert view.message == "0 of 3 connected devices have participations left; a round needs 3"
    assert "maxParticipations: a round needs 3 devices" in view.warnings["PoolTooSmall"]
    join(play, 4, 5, 6, left=2)
    assert sorted(last(play.done, do.OpenRound).cohort) == phones(4, 5, 6)
    assert not play.engine.view(play.now).warnings
    assert "phones/" not in json.dumps(play.engine.snapshot())


def test_an_evaluation_waits_for_devices_with_participations_left() -> None:
    play = start(metrics=[{"name": "accuracy", "min": 0, "max": 1}])
    join(play, 1, 2, left=1)
    join(play, 3, left=2)
    play.whole_round()
    join(play, 4, 5, left=2)
    assert sorted(last(play.done, do.OpenEvaluation).cohort) == phones(3, 4, 5)


def test_spent_devices_make_room_unless_they_owe_a_result() -> None:
    play = start(waiting=3)
    join(play, 1, 2, 3, 4, 5, 6, left=1)
    join(play, 1, 7, left=0)  # the first has lost its connection during its last task
    assert list(sent_away(play.done)) == phones(7)
    play.whole_round()
    assert sorted(sent_away(play.done)) == phones(1, 2, 3, 7)


def test_neither_declines_nor_repeats_end_the_job() -> None:
    """Without the bound, two rounds have a budget of three attempts."""
    play = start()
    for first in (1, 4):
        join(play, first, first + 1, first + 2, left=1)
        play.decline(f"phones/{first}", reason="DECLINE_BUDGET_SPENT")
    join(play, 7, 8, 9, left=2)
    play.whole_round()
    play.whole_round()
    assert play.reason == "AllRoundsCommitted"


@pytest.mark.parametrize(("reason", "is_invited"), [("DECLINE_BUDGET_SPENT", False), ("DECLINE_ERROR", True)])
def test_only_a_device_without_budget_is_not_invited_again(reason: str, is_invited: bool) -> None:
    """The decline ends the attempt, and the other two devices are sent away."""
    play = start()
    join(play, 1, 2, 3, left=2)
    play.decline("phones/1", reason=reason)
    join(play, 4, 5, left=2)
    play.wait(60)
    later_cohorts = [sorted(opened.cohort) for opened in of(play.done, do.OpenRound)[1:]]
    assert later_cohorts == ([phones(1, 4, 5)] if is_invited else [])


def test_a_device_that_was_not_eligible_comes_back_with_its_own_count() -> None:
    play = start()
    join(play, 1, 2, 3, left=1)
    for name in phones(2, 3):
        play.engine.note_model_request(name)
    assert list(sent_away(play.decline("phones/1", reason="DECLINE_NOT_ELIGIBLE"))) == phones(1)
    join(play, 1, 4, 5, left=1)
    assert sorted(last(play.done, do.OpenRound).cohort) == phones(1, 4, 5)


def test_a_device_that_never_began_its_task_declares_its_count_again() -> None:
    play = start()
    join(play, 1, 2, 3, left=1)
    play.engine.note_model_request("phones/2")
    assert sorted(sent_away(play.decline("phones/1", reason="DECLINE_NOT_ELIGIBLE"))) == phones(1, 3)
    join(play, 3, 4, 5, left=1)
    assert sorted(last(play.done, do.OpenRound).cohort) == phones(3, 4, 5)


@pytest.mark.parametrize(("mode", "updates_in_sum"), [("Synchronous", 1), ("Buffered", 2)])
def test_only_in_buffered_mode_can_a_restarted_device_be_in_one_sum_twice(mode: str, updates_in_sum: int) -> None:
    """The server cannot prevent this, so the device has to; see `umbel.privacy.upload_note`."""
    rounds = {"updates": 3, "overSelection": 2.0, "gatherSeconds": 0, "mode": mode}
    privacy = {**SMALL, "differentialPrivacy": {**NOISE, "maxParticipations": None}}
    unbounded = job(0, pool={"name": "phones"}, rounds=rounds, privacy=privacy, suspend=True)
    play = Play(unbounded, members=PoolMembership("phones", updates=3, waiting=100, rest=0, seed=7, now=1000.0))
    old_name, new_name = phones(4, 5)
    play.join(*phones(1, 2, 3), old_name)
    play.tell(ev.Resumed())
    play.updates(*phones(1, 2, 3))
    # The device uploads between the rounds, loses power and returns. The server holds its update until round 2.
    play.join(new_name)
    play.committed()
    actions = play.update(old_name, round=1) + play.update(new_name)
    assert [fold.round for fold in of(actions, do.Fold)] == [2] * updates_in_sum
