"""When failures of the job's code end a job that still has its quorum."""

from __future__ import annotations

import re

from unit.rounds.play import Play, job, of, only

from umbel.common.contracts.failure_codes import CODE_KEEPS_FAILING as CODE
from umbel.common.contracts.failure_codes import CODES
from umbel.rounds import actions as do
from umbel.rounds import events as ev
from umbel.rounds import reasons
from umbel.rounds.failing_code import FailingCode


def test_codes_can_be_the_reasons_of_a_condition() -> None:
    assert all(re.fullmatch(r"[A-Z][A-Za-z0-9]{0,62}", name) for name in CODES)
    assert not [value for value in vars(reasons).values() if isinstance(value, str) and value in CODES]


def test_one_listed_silo_fails_the_job_and_the_open_round_is_not_committed() -> None:
    play = Play()
    play.join_all()
    play.updates("s0", "s1", "s2")
    end = only(play.tell(ev.CodeFailed("s3", CODE.name, "training")), do.Finish)
    assert (end.outcome, end.reason, end.message) == ("Failed", CODE.name, CODE.message)
    assert not of(play.done, do.Commit)


def test_a_code_of_a_later_release_fails_the_job_and_is_not_repeated() -> None:
    end = only(Play().tell(ev.CodeFailed("s3", "patient 4711", "start")), do.Finish)
    assert end.reason == "WrongResult"
    assert "4711" not in end.message


def test_a_pool_fails_only_if_a_quorum_of_devices_reports_a_code_while_none_delivers() -> None:
    failing = FailingCode(
        job(silos=0, pool={"name": "phones"}, rounds={"updates": 3}, privacy={"allowSmallCohort": True})
    )

    def fails(device: str, quorum: int = 3) -> bool:
        return failing.note_failure(ev.CodeFailed(device, CODE.name, "training"), quorum) is not None

    assert not any(fails("a", quorum=1) for _ in range(5))
    assert not fails("b")
    failing.note_update("c")
    assert [fails("d"), fails("e"), fails("f")] == [False, False, True]
