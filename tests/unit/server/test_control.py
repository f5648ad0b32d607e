"""The operator's requests reach the round engine with the names that the engine and the manifest use."""

import io
import json
from types import SimpleNamespace
from typing import Any

import pytest
from unit.rounds.play import Play, job

from umbel.core.questions.engine import ProgramProgress, QuestionEngine
from umbel.job import JobError
from umbel.manifest.changes import EDIT_BOUNDS
from umbel.rounds import actions as do
from umbel.rounds.events import UNSET
from umbel.server.operator_control import OperatorControl
from umbel.server.telemetry.logs import Log


def control_of(play: Play, lines: io.StringIO) -> OperatorControl:
    driver: Any = SimpleNamespace(feed=play.tell, engine=play.engine)
    unused: Any = None
    return OperatorControl(driver, unused, unused, Log(lines))


def test_every_number_that_may_change_reaches_the_engine() -> None:
    play, lines = Play(job(silos=6, rounds={"total": 2, "updates": 6, "quorum": 6})), io.StringIO()
    play.join("s0", "s1", "s2")
    assert play.phase == "Gathering"
    values = {"total": 7, "updates": 3, "quorum": 3, "activeDeadlineSeconds": 50}
    values |= {"timeoutSeconds": 70, "graceSeconds": 2.5, "gatherSeconds": 5, "evaluationTimeoutSeconds": 9}
    values |= {"hasTimeout": 1, "hasQuorum": 1, "trainingSilos": 3}
    assert values.keys() == EDIT_BOUNDS.keys()
    control_of(play, lines).apply_edits(values)
    assert play.phase == "Training"
    assert play.engine.view(play.now).total == 7
    assert (play.done[-2].seconds_left, play.done[-2].grace_seconds) == (70, 2.5)
    assert [action.reason for action in play.wait(50) if isinstance(action, do.Finish)] == ["DeadlineExceeded"]
    edited = [json.loads(line)["what"] for line in lines.getvalue().splitlines()]
    derived = {"updates", "quorum", "trainingSilos", "hasTimeout", "hasQuorum"}
    assert sorted(edited) == sorted({"silos", *values} - derived)


def test_a_quorum_below_the_privacy_threshold_is_refused_with_the_whole_request() -> None:
    play = Play()
    with pytest.raises(JobError, match=r"^quorum: 2 is less than spec\.privacy\.minCohort .*; use at least 3$"):
        control_of(play, io.StringIO()).apply_edits({"total": 7, "updates": 2, "quorum": 2})
    assert play.engine.view(play.now).total == 2


def test_values_that_the_job_has_already_are_not_logged_as_edits() -> None:
    play, lines = Play(job(silos=6, rounds={"total": 2, "updates": 6, "quorum": 6})), io.StringIO()
    control = control_of(play, lines)
    control.apply_edits({"total": 2, "updates": 6, "quorum": 6})
    control.set_queued(frozenset())
    assert not lines.getvalue()
    for _ in range(2):
        control.apply_edits({"total": 2, "updates": 6, "quorum": 5})
        control.set_queued(frozenset({"s0"}))
    assert [json.loads(line)["what"] for line in lines.getvalue().splitlines()] == ["silos", "queued"]


def test_the_first_members_and_terms_of_a_program_are_no_edits() -> None:
    spec = job(rounds={"timeoutSeconds": 70, "gatherSeconds": 5}).spec
    engine, lines = QuestionEngine(spec, ProgramProgress(), 0, listed=False), io.StringIO()
    play: Any = SimpleNamespace(tell=lambda event: engine.handle(event, 0), engine=engine)
    control = control_of(play, lines)
    control.apply_edits({"total": 2, "timeoutSeconds": 70, "gatherSeconds": 5})
    control.set_members(frozenset({"s0", "s1"}))
    assert not lines.getvalue()
    for _ in range(2):
        control.apply_edits({"timeoutSeconds": 70, "gatherSeconds": UNSET})
        control.set_members(frozenset({"s0"}))
    assert [json.loads(line)["what"] for line in lines.getvalue().splitlines()] == ["gatherSeconds", "members"]
