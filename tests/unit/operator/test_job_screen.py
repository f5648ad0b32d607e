"""`umbel status` says how long a job still takes, and what it warns of."""

from typing import Any

import pytest

from umbel_operator.api.conditions import seconds
from umbel_operator.cli.results import job_screen

NOON = seconds("2030-01-01T12:00:00Z")


def screen(**status: Any) -> list[str]:
    job = {"metadata": {"name": "trial", "namespace": "oncology"}, "spec": {}, "status": status}
    return list(job_screen.lines(job, now=NOON))


@pytest.mark.parametrize(
    ("times", "shown"),
    [
        (
            {"deadline": "2030-01-01T14:59:03Z", "expectedEnd": "2030-01-10T17:00:00Z"},
            ["time     deadline in 2 h 59 min, job expected to end in 9 d 5 h"],
        ),
        (
            {"deadline": "2030-01-01T11:59:00Z", "expectedEnd": "2030-01-01T12:01:30Z"},
            ["time     job expected to end in 1 min 30 s"],
        ),
        ({}, []),
    ],
)
def test_only_times_that_lie_ahead_are_shown(times: dict[str, str], shown: list[str]) -> None:
    assert [line for line in screen(round=times) if line.startswith("time")] == shown


@pytest.mark.parametrize(("whole", "shown"), [({"SilosMissing": "whole text"}, "whole text"), ({}, "whole …")])
def test_a_warning_comes_from_the_condition_only_if_the_status_lacks_it(whole: Any, shown: str) -> None:
    condition = {"type": "TrainingWarning", "status": "True", "reason": "SilosMissing", "message": "whole …"}
    lines = screen(conditions=[condition], warnings=whole)
    assert [line for line in lines if line.startswith("warning")] == [f"warning  {shown}"]


def test_a_round_with_only_a_loss_says_why_and_shows_the_last_complete_one() -> None:
    loss, auc = ({"name": name, "phase": "evaluate", "value": 0.75} for name in ("loss", "auc"))
    complete = {"round": 1, "evaluation": {"silos": 4, "missing": 0}, "metrics": [loss, auc]}
    last = {"round": 2, "evaluation": {"silos": 3, "missing": 1}, "metrics": [loss], "withheld": {"missing_silo": 1}}
    history = [{"attempt": 1, "outcome": "Committed", **entry} for entry in (complete, last)]
    shown = " ".join(screen(metrics=[loss], history=history))
    assert "evaluated by 3 of 4 silos, so only the loss is shown" in shown
    assert "last complete evaluation, in round 1: loss 0.75, auc 0.75" in shown


def test_an_image_that_cannot_be_pulled_comes_before_approvals() -> None:
    conditions = [
        {"type": "Progressing", "status": "True", "reason": "WaitingForApproval"},
        {"type": "ServerReady", "status": "False", "reason": "ImagePullBackOff"},
    ]
    assert "pull secret" in job_screen.choose_advice({"status": {"conditions": conditions}})


@pytest.mark.parametrize(
    ("type_", "reason", "field"),
    [
        ("Progressing", "WaitingForEndpoint", "spec.server.expose"),
        ("Progressing", "WaitingForEarlierJob", "spec.continueFrom"),
        ("Progressing", "TooFewSilos", "spec.siloSelector"),
        ("Progressing", "VersionMismatch", "upgrade the hub"),
        ("Failed", "InvalidSpec", "correct the job"),
        ("Failed", "NameTaken", "another name"),
    ],
)
def test_a_job_without_a_server_is_sent_neither_to_a_log_nor_to_wait(type_: str, reason: str, field: str) -> None:
    stage = {"type": "Progressing", "status": "True", "reason": "Failed" if type_ == "Failed" else reason}
    advice = screen(conditions=[stage, {"type": type_, "status": "True", "reason": reason}])[-1]
    assert field in advice
    assert "umbel logs" not in advice


@pytest.mark.parametrize(
    ("reason", "remedy"),
    [
        ("CreateContainerConfigError", "kubectl describe pod trial-server-0"),
        ("VolumeNotUsable", "ask the hub's administrator to enlarge or repair"),
        ("PodRefused", "ask the hub's administrator"),
    ],
)
def test_the_advice_on_a_server_needs_only_the_role_of_an_author(reason: str, remedy: str) -> None:
    advice = screen(conditions=[{"type": "ServerReady", "status": "False", "reason": reason, "message": ""}])[-1]
    assert remedy in advice
    assert "statefulset" not in advice


def test_a_job_that_trains_without_a_silo_says_whom_to_ask() -> None:
    stage = {"type": "Progressing", "status": "True", "reason": "Training", "message": "1 of 2 silos is absent"}
    rows = [{"name": "typo", "state": "Unknown", "reason": "NoSuchSilo"}, {"name": "b", "state": "Disconnected"}]
    assert "the client in b has lost its connection" in screen(conditions=[stage], silos={"rows": rows})[-1]
    rows[0] = {"name": "a", "state": "Starting", "reason": "Unschedulable"}
    rows[1] = {"name": "b", "state": "Unknown", "reason": "AgentSilent"}
    assert "the agent of b" in screen(conditions=[stage], silos={"rows": rows})[-1]
    rows.append({"name": "c", "state": "Disconnected", "reason": "Preempted"})  # which only needs time
    assert "the agent of b" in screen(conditions=[stage], silos={"rows": rows})[-1]
    del rows[2]["reason"]
    assert "the client in c has lost its connection" in screen(conditions=[stage], silos={"rows": rows})[-1]
