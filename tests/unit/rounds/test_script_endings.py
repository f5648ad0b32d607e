"""What the final status of a script's job says about its closing round."""

from dataclasses import replace

import pytest

from umbel.common.contracts.closing_round import LOST_BEST, ClosingUpdate
from umbel.rounds import actions as do
from umbel.rounds import events as ev
from umbel.rounds.attempt import DONE
from umbel.rounds.reasons import FAILED_AFTER_LOOP
from umbel.rounds.saved_state import SavedState

from .play import Play, job, last, make_full_update


@pytest.mark.parametrize(
    ("best_round", "code"),
    [(0, "ClosingRoundSkipped"), (LOST_BEST, "BestWeightsLost")],
)
def test_a_closing_round_that_did_not_happen_is_explained(best_round: int, code: str) -> None:
    play = Play(job(app={"script": "train.py"}, rounds={"total": 5}))
    play.join_all()
    play.whole_round(loss=1.0)
    play.tell(replace(make_full_update("s0", round=2), closing=ClosingUpdate(best_round=best_round)))
    for silo in ("s1", "s2", "s3"):
        play.decline(silo, reason=DONE)
    if best_round != LOST_BEST:  # its update was accepted, so one more attempt lets that script end
        ending = last(play.done, do.OpenRound)
        for silo in ending.cohort:
            play.tell(ev.Declined(silo, ending.round, ending.attempt, evaluation=False, reason=DONE))
    assert play.phase == "Complete"
    assert code in play.engine.view(play.now).end_warnings


def test_a_failure_after_the_loop_says_how_to_go_on() -> None:
    play = Play(job(app={"script": "train.py"}, rounds={"total": 5, "maxConsecutiveAbandoned": 1}))
    play.join_all()
    play.whole_round(loss=1.0)
    for silo in ("s0", "s1", "s2", "s3"):
        play.decline(silo, reason=FAILED_AFTER_LOOP)
    assert play.phase == "Failed"
    assert "--resume" in play.engine.view(play.now).message


def test_a_kill_after_the_closing_round_adds_no_round_unless_it_fails_the_job() -> None:
    play = Play(job(app={"script": "train.py"}, rounds={"total": 5, "maxConsecutiveAbandoned": 2}))
    play.join_all()
    play.whole_round(loss=1.0)
    silos = ("s0", "s1", "s2", "s3")
    for silo in silos:
        play.tell(replace(make_full_update(silo, round=2), closing=ClosingUpdate()))
    play.committed()
    play.evaluate(*silos)
    play.evaluated(loss=1.0)
    abandoned = []
    for _ in range(2):
        ending = last(play.done, do.OpenRound)
        for silo in silos:
            play.tell(ev.Declined(silo, ending.round, ending.attempt, evaluation=False, reason="DECLINE_ERROR"))
        abandoned.append(last(play.done, do.Abandon).reason)
    assert (abandoned, play.phase) == (["ScriptsEnded", "QuorumLost"], "Failed")  # only the second is recorded


def test_a_closing_round_needs_no_room_in_the_total() -> None:
    play = Play(job(app={"script": "train.py"}, rounds={"total": 1}))
    play.join_all()
    play.whole_round(loss=1.0)
    for silo in ("s0", "s1", "s2", "s3"):
        play.tell(replace(make_full_update(silo, round=2), closing=ClosingUpdate(best_round=1)))
    assert last(play.done, do.Commit).round == 2


@pytest.mark.parametrize("unasked", [False, True])
def test_only_a_closing_round_that_was_asked_for_has_to_change_the_model(unasked: bool) -> None:
    play = Play(job(app={"script": "train.py"}, rounds={"total": 1}))
    play.join_all()
    play.whole_round(loss=1.0)
    for silo in ("s0", "s1", "s2", "s3"):
        play.tell(replace(make_full_update(silo, round=2), closing=ClosingUpdate(unasked=unasked)))
    play.tell(ev.Committed(2, 1, changed=False))
    assert play.engine.snapshot().get("closed_unchanged", False) != unasked


def test_a_restart_takes_no_warning_from_the_words_of_the_message() -> None:
    saved = SavedState(outcome="Complete", message="done; the closing round was left out, as none was needed")
    assert SavedState.from_json(saved.to_json()).end_warnings == ()
