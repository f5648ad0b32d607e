"""The server's counts of a pool's devices, its warnings about them, and the end of its handover."""

import json
from dataclasses import replace
from typing import Any

import pytest
from unit.rounds.bounded_pool import join, start
from unit.rounds.play import job, of
from unit.rounds.pool_rounds import SMALL, phones, play

from umbel.rounds.actions import EndSession
from umbel.server.telemetry.device_faults import DeviceFaults
from umbel.server.telemetry.fleet import Fleet
from umbel.status.server import DeviceReport

DAY = 86_400
NOISE = {"unit": "Member", "epsilon": 2, "delta": 1e-5, "clip": 1}


class Server:
    """A pool's `Fleet` with a clock that begins on 1 January 1970."""

    def __init__(self, *, is_supervised: bool = True, privacy: Any = SMALL, **pool: int) -> None:
        self.now = 0.0
        self._job = job(0, pool={"name": "phones", **pool}, rounds={"updates": 3, "quorum": 3}, privacy=privacy)
        self._is_supervised = is_supervised
        self.fleet = self._start({})

    def _start(self, saved: dict[str, Any]) -> Fleet:
        return Fleet(self._job, saved, is_supervised=self._is_supervised, clock=lambda: self.now)

    def restart(self) -> None:
        self.fleet = self._start(json.loads(json.dumps(self.fleet.to_json())))


@pytest.mark.parametrize(
    ("settings", "outcome", "until"),
    [
        ({}, "Complete", 3 * DAY + DAY),
        ({"handoverSeconds": 60}, "Complete", 100 + 60),
        ({"handoverSeconds": 0}, "Complete", 100),
        ({"is_supervised": False}, "Complete", None),
        ({"is_supervised": False, "handoverSeconds": 60}, "Complete", 100 + 60),
        ({"handoverSeconds": 60}, "Failed", None),
    ],
)
def test_the_end_of_the_handover_survives_a_restart(settings: dict[str, Any], outcome: str, until: int | None) -> None:
    server = Server(**settings)
    server.fleet.note_sent_away(3 * DAY, rests=True)
    server.now = 100
    server.fleet.note_end(outcome)
    assert server.fleet.handover_until == until
    server.now = 130
    server.fleet.note_sent_away(9 * DAY, rests=False)
    server.restart()
    server.fleet.note_end(outcome)
    assert server.fleet.handover_until == until
    assert server.fleet.handover_seconds_left() == max(0, (until or 0) - 130)


def test_the_handover_covers_a_rest_that_the_server_has_not_recorded() -> None:
    server = Server(restSeconds=5 * DAY)
    server.fleet.note_end("Complete")
    assert server.fleet.handover_until == 6 * DAY


def test_devices_count_as_resting_until_they_are_due_back() -> None:
    server = Server()
    for seconds in (50, 50, 90):
        server.fleet.note_sent_away(seconds, rests=True)
    server.fleet.note_sent_away(10, rests=False)
    server.restart()
    seen = []
    for server.now in (49, 50, 90):
        seen.append((server.fleet.count_resting(), server.fleet.next_return()))
    assert seen == [(3, 50), (1, 90), (0, None)]


def test_a_job_waits_for_resting_devices_only_if_they_complete_the_quorum() -> None:
    engine = play()
    engine.join(*phones(1))
    engine.wait(60)
    view = engine.engine.view(engine.now)
    fleet = Server().fleet
    fleet.note_sent_away(DAY, rests=True)
    assert fleet.complete_view(view).reason == "QuorumNotConnected"
    fleet.note_sent_away(2 * DAY, rests=True)
    shown = fleet.complete_view(view)
    assert shown.reason == "WaitingForRestingDevices"
    assert fleet.complete_view(replace(view, seconds_to_end=0.2)).seconds_to_end is None
    assert shown.message.endswith("needs 3; resting devices: 2, of which the first returns at 1970-01-02T00:00:00Z")
    assert fleet.status(shown) == DeviceReport(connected=1, resting=2, next_return="1970-01-02T00:00:00Z")


@pytest.mark.parametrize(("left", "is_exhausted"), [(1, True), (2, False)])
def test_resting_devices_without_participations_are_no_future_quorum(left: int, is_exhausted: bool) -> None:
    engine = start(rest=DAY, evaluation={"everyRounds": 0})
    join(engine, 1, 2, 3, left=left)
    engine.whole_round()
    engine.wait(600)
    server = Server()
    for end in of(engine.done, EndSession):
        server.fleet.note_sent_away(end.retry_after, rests=end.rests, is_spent=end.is_spent)
    server.restart()
    shown = server.fleet.complete_view(engine.engine.view(engine.now))
    assert shown.reason == ("QuorumNotConnected" if is_exhausted else "WaitingForRestingDevices")
    assert ("PoolTooSmall" in shown.warnings) == is_exhausted
    assert server.fleet.count_resting() == 3


def test_spent_devices_that_are_connected_do_not_complete_the_quorum() -> None:
    engine = start()
    join(engine, 1, 2, left=0)
    engine.wait(600)
    fleet = Server().fleet
    fleet.note_sent_away(DAY, rests=True)
    assert "PoolTooSmall" in fleet.complete_view(engine.engine.view(engine.now)).warnings


def test_the_number_of_waiting_places_is_not_shown_as_the_size_of_the_fleet() -> None:
    engine = play(updates=5, waiting=10, quorum=3)
    engine.join(*phones(1, 2, 3))
    assert engine.engine.view(engine.now).message == "3 devices are connected"


def test_an_old_certificate_counts_until_it_has_not_been_seen_for_a_week() -> None:
    server = Server()
    server.fleet.note_certificate(20 * DAY)
    server.restart()
    seen = []
    for server.now in (7 * DAY, 8 * DAY):
        server.fleet.note_certificate(400 * DAY)
        seen.append(server.fleet.certificate_expiry())
    assert seen == [20 * DAY, 400 * DAY]


def invite(faults: DeviceFaults, invited: int, **failed: int) -> None:
    for _ in range(invited):
        faults.note_invitation("training")
    for reason, count in failed.items():
        for _ in range(count):
            faults.note_failure("training", reason)


@pytest.mark.parametrize(
    ("invited", "failed", "warns"),
    [
        (30, {"Memory": 3}, True),
        (31, {"Memory": 3}, False),
        (7, {"Memory": 2}, False),
        (9, {"Code": 2, "Data": 2}, False),
    ],
)
def test_a_tenth_of_invitations_has_to_fail_for_one_reason(invited: int, failed: dict[str, int], warns: bool) -> None:
    server = Server()
    invite(server.fleet.faults, invited, **failed)
    assert not server.fleet.faults.warnings()  # the round is still open
    server.fleet.faults.release_round()
    server.restart()
    text = "3 of 30 invitations to train failed because the device ran out of memory; see the log of an affected device"
    assert server.fleet.faults.warnings() == ({"DevicesFailing": text} if warns else {})


def test_a_new_fault_shows_in_a_job_that_has_run_for_long() -> None:
    faults = DeviceFaults({"training": {"all": 1_000_000}}, counts_failures=True)
    invite(faults, 1000, Code=300)
    faults.release_round()
    assert faults.warnings()["DevicesFailing"].startswith("300 of 1000 recent invitations to train failed")


def test_under_differential_privacy_only_other_code_is_counted() -> None:
    faults = Server(privacy={**SMALL, "differentialPrivacy": NOISE}).fleet.faults
    invite(faults, 5, Data=5)
    faults.release_round()
    faults.note_connection(code_differs=True)
    faults.note_connection()
    for _ in range(5):
        faults.note_connection(failed="Data")
    assert list(faults.warnings()) == ["OtherCode"]
    assert faults.warnings()["OtherCode"].startswith("in 1 of 2 connections")
    assert "Data" not in json.dumps(faults.to_json())
