"""The operator's requests reach the round engine with the names that the engine and the manifest use."""

from __future__ import annotations

import io
import json
from types import SimpleNamespace
from typing import Any

import pytest
from unit.rounds.play import Play, job

from umbel.job import JobError
from umbel.manifest.changes import TERM_BOUNDS
from umbel.rounds import actions as do
from umbel.server.control import OperatorControl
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
    assert values.keys() == TERM_BOUNDS.keys()
    control_of(play, lines).set_terms(values)
    assert play.phase == "Training"
    assert play.engine.view(play.now).total == 7
    assert (play.done[-2].seconds_left, play.done[-2].grace_seconds) == (70, 2.5)
    assert [action.reason for action in play.wait(50) if isinstance(action, do.Finish)] == ["DeadlineExceeded"]
    edited = [json.loads(line)["what"] for line in lines.getvalue().splitlines()]
    assert sorted(edited) == sorted({"silos", *values} - {"updates", "quorum"})


def test_a_quorum_below_the_privacy_threshold_is_refused_with_the_whole_request() -> None:
    play = Play()
    with pytest.raises(JobError, match=r"^quorum: 2 is less than spec\.privacy\.minCohort .*; use at least 3$"):
        control_of(play, io.StringIO()).set_terms({"total": 7, "updates": 2, "quorum": 2})
    assert play.engine.view(play.now).total == 2
