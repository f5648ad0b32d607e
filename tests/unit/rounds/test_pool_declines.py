"""Devices whose own rules keep them away for now, as those of most phones do by day."""

from unit.rounds.play import last, of

from umbel.rounds import actions as do
from umbel.rounds import events as ev

from .pool_rounds import phones, play, sent_away

DAY = 86_400.0
NOT_ELIGIBLE = "DECLINE_NOT_ELIGIBLE"


def test_devices_that_have_declined_do_not_pile_up() -> None:
    """docs/reference/pools.md: "Up to `pool.waiting` devices stay connected"."""
    it = play(updates=3, waiting=10)
    peak_connected = 0
    for number in range(1000):
        it.join(*phones(number))
        if it.phase == "Training":
            for silo in last(it.done, do.OpenRound).cohort:
                it.decline(silo, reason="DECLINE_NOT_ELIGIBLE")
        peak_connected = max(peak_connected, it.engine.view(it.now).connected)
    assert peak_connected <= 10 + 3


def test_only_devices_that_accepted_their_task_rest() -> None:
    """The first decline ends the attempt, so the second one arrives too late, as it does from clients of 0.9.0."""
    it = play(rest=DAY)
    it.join(*phones(1, 2, 3))
    it.engine.note_model_request("phones/1")
    it.decline("phones/2", reason=NOT_ELIGIBLE)
    it.tell(ev.Declined("phones/3", 1, 1, False, NOT_ELIGIBLE))
    away = sent_away(it.done)
    assert list(away) == phones(1)
    assert away["phones/1"] > DAY
    it.join(*phones(4, 5))
    assert it.phase == "Gathering"
    it.declare("phones/3")  # it is eligible again
    assert sorted(last(it.done, do.OpenRound).cohort) == phones(3, 4, 5)


def test_a_device_that_failed_rests_and_a_silent_one_can_be_invited_again() -> None:
    it = play(rest=DAY)
    it.join(*phones(1, 2, 3))
    assert list(sent_away(it.decline("phones/1", reason="DECLINE_ERROR"))) == phones(1)
    it.join(*phones(4))
    assert sorted(last(it.done, do.OpenRound).cohort) == phones(2, 3, 4)


def test_a_standby_that_got_no_task_does_not_rest() -> None:
    it = play(rest=DAY, mode="Buffered", overSelection=2.0)
    it.tell(ev.Suspended())
    it.join(*phones(*range(8)))
    opened = it.tell(ev.Resumed())
    assert (len(last(opened, do.OpenRound).cohort), len(of(opened, do.SendTask))) == (8, 6)
    assert not sent_away(it.tell(ev.Suspended()) + it.tell(ev.Resumed()))
    assert len(last(it.done, do.OpenRound).cohort) == 8
