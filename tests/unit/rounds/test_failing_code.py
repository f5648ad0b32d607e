"""When failures of the job's code end a job that still has its quorum."""

import re
from typing import Any

import pytest
from unit.rounds.play import Play, job, of, only

from umbel.common.contracts.failure_codes import CODE_KEEPS_FAILING as CODE
from umbel.common.contracts.failure_codes import CODES
from umbel.rounds import actions as do
from umbel.rounds import events as ev
from umbel.rounds import reasons
from umbel.rounds.failing_code import FailingCode
from umbel.rounds.saved_state import SavedState
from umbel.rounds.settings import RoundSettings


def test_codes_can_be_the_reasons_of_a_condition() -> None:
    assert all(re.fullmatch(r"[A-Z][A-Za-z0-9]{0,62}", name) for name in CODES)
    assert not [value for value in vars(reasons).values() if isinstance(value, str) and value in CODES]


def test_one_listed_silo_fails_the_job_and_the_open_round_is_not_committed() -> None:
    play = Play()
    play.join_all()
    play.updates("s0", "s1", "s2")
    end = only(play.tell(ev.SiloFailed("s3", CODE.name, "training")), do.Finish)
    assert (end.outcome, end.reason, end.message) == ("Failed", CODE.name, CODE.message)
    assert not of(play.done, do.Commit)


def test_a_missing_file_ends_a_job_only_when_any_other_failure_would() -> None:
    every_silo = job(rounds={"quorum": None})
    failing = FailingCode(every_silo, RoundSettings(every_silo, SavedState()))
    missing = ev.SiloFailed("s3", "FileNotInImage", "training")
    assert failing.note_failure(missing) is None
    failing.note_commit()
    end = failing.note_failure(missing)
    assert end is not None
    assert end.reason == "FileNotInImage"


def test_a_code_of_a_later_release_fails_the_job_and_is_not_repeated() -> None:
    end = only(Play().tell(ev.SiloFailed("s3", "patient 4711", "start")), do.Finish)
    assert end.reason == "WrongResult"
    assert "4711" not in end.message


@pytest.mark.parametrize(("quorum", "needed"), [(1, 2), (3, 3)])
def test_a_pool_fails_only_if_a_quorum_of_devices_reports_a_code_while_none_delivers(quorum: int, needed: int) -> None:
    privacy = {"allowSmallCohort": True, "minCohort": 1}
    pool = job(silos=0, pool={"name": "phones"}, rounds={"updates": 3, "quorum": quorum}, privacy=privacy)
    failing = FailingCode(pool, RoundSettings(pool, SavedState()))

    def fails(device: str) -> bool:
        return failing.note_failure(ev.SiloFailed(device, CODE.name, "training")) is not None

    assert not any(fails("a") for _ in range(5))
    failing.note_update("b")
    assert [fails(device) for device in "cde"[:needed]] == [False] * (needed - 1) + [True]


# ---- a model without a listed silo

OTHERS = ("s0", "s1", "s2")
ROBUST = {"strategy": {"name": "Median"}, "privacy": {"allowIndividualRelease": True}}
NOISE = {"differentialPrivacy": {"unit": "Example", "epsilon": 1, "delta": 1e-6, "clip": 1}}


def started(total: int = 9, quorum: int | None = None, **spec: Any) -> Play:
    """Returns a job of four silos in round 1. Its quorum is 3, also by default."""
    play = Play(job(rounds={"total": total, "quorum": quorum}, evaluation={"everyRounds": 0}, **spec))
    play.join_all()
    return play


def fail_training(play: Play, code: str = "") -> None:
    play.tell(ev.SiloFailed("s3", code, "training"))
    play.decline("s3")


def commit_without_s3(play: Play) -> None:
    play.updates(*OTHERS)
    fail_training(play)
    play.committed()


def ending(play: Play) -> tuple[str, int]:
    """Returns the reason of the job's end, if any, and the number of commits."""
    return "".join(end.reason for end in of(play.done, do.Finish)), len(of(play.done, do.Commit))


@pytest.mark.parametrize(("fault", "code"), [("NOT_FINITE", "UpdateNotFinite"), ("OUT_OF_RANGE", "UpdateOutOfRange")])
def test_an_update_that_is_rejected_for_its_values_fails_the_job(fault: str, code: str) -> None:
    play = started()
    play.updates(*OTHERS)
    play.spoil("s3", fault)
    assert ending(play) == (code, 0)


@pytest.mark.parametrize("spec", [{"quorum": 3}, ROBUST, {"privacy": NOISE}], ids=str)
def test_some_jobs_go_on_without_a_failing_silo(spec: dict[str, Any]) -> None:
    play = started(**spec)
    for code in ("UpdateNotFinite", "", "", ""):
        play.updates(*OTHERS)
        fail_training(play, code)
        play.committed()
    assert ending(play) == ("", 4)


def test_a_quorum_that_is_set_while_the_job_runs_counts() -> None:
    play = started()
    play.tell(ev.SettingsEdited({"hasQuorum": 1}))
    fail_training(play, "UpdateNotFinite")
    assert ending(play) == ("", 0)


def test_no_second_round_in_a_row_is_committed_without_a_failing_silo() -> None:
    play = started()
    commit_without_s3(play)
    play.updates(*OTHERS)
    fail_training(play)
    assert ending(play) == (CODE.name, 1)


def test_a_failing_silo_that_is_removed_from_the_job_no_longer_counts() -> None:
    play = started()
    play.tell(ev.SiloFailed("s3", "", "start"))
    commit_without_s3(play)
    play.tell(ev.MembersChanged(frozenset(OTHERS)))
    play.updates(*OTHERS)
    assert ending(play) == ("", 2)


def test_failures_in_single_rounds_are_tolerated() -> None:
    play = started()
    for _ in range(3):
        commit_without_s3(play)
        play.whole_round()
    assert ending(play) == ("", 6)


def test_the_only_round_is_not_committed_without_a_failing_silo() -> None:
    play = started(total=1)
    fail_training(play)
    play.updates(*OTHERS)
    assert ending(play) == (CODE.name, 0)


@pytest.mark.parametrize(("gives_up", "expected"), [(True, (CODE.name, 1)), (False, ("", 3))])
def test_a_silo_that_has_given_up_counts_and_an_absent_silo_does_not(gives_up: bool, expected: tuple[str, int]) -> None:
    play = started()
    play.leave("s3")
    if gives_up:
        play.tell(ev.SiloFailed("s3", "", "start"))
    for _ in range(3):
        while play.phase == "Gathering":
            play.wait(10)
        play.updates(*OTHERS)
        while play.phase == "Training":
            play.wait(10)
        play.committed()
    assert ending(play) == expected
