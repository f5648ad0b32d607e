"""A job's state and reason are explained."""

import re
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from umbel_operator.agent.backends.slurm.scheduler.base import BatchJob
from umbel_operator.agent.backends.slurm.scheduler.job_status import (
    PHASES,
    JobPhase,
    job_status,
    lost,
    unasked_status,
)


def job(state: str, reason: str = "", code: int | None = None, signal: int | None = None) -> BatchJob:
    return BatchJob("1", state, "umbel-a", reason=reason, exit_code=code, signal=signal)


@pytest.mark.parametrize(
    "reason",
    ["", "Priority", "Resources", "None", "BeginTime", "Licenses", "QOSGrpCpuLimit", "AssocGrpCPURunMinutesLimit"],
)
def test_a_job_that_waits_in_the_queue(reason: str) -> None:
    found = job_status(job("PENDING", reason))
    assert (found.phase, found.reason, found.hopeless) == (JobPhase.QUEUED, "Queued", False)


@pytest.mark.parametrize(
    ("reason", "ours"),
    [
        ("PartitionTimeLimit", "TimeLimitTooLong"),
        ("QOSMaxWallDurationPerJobLimit", "TimeLimitTooLong"),
        ("PartitionConfig", "ImpossibleRequest"),
        ("BadConstraints", "ImpossibleRequest"),
        ("AssocMaxCpuPerJobLimit", "OverLimit"),
        ("QOSMinGRES", "OverLimit"),
        ("AccountNotAllowed", "NotAllowed"),
        ("InvalidQOS", "NotAllowed"),
        ("DependencyNeverSatisfied", "ImpossibleRequest"),
    ],
)
def test_a_job_that_can_never_start(reason: str, ours: str) -> None:
    found = job_status(job("PENDING", reason))
    assert (found.reason, found.hopeless) == (ours, True)


@pytest.mark.parametrize(
    ("reason", "ours"),
    [
        ("ReqNodeNotAvail, UnavailableNodes:n1", "NodesUnavailable"),
        (
            "Nodes required for job are DOWN, DRAINED or reserved for jobs in higher priority partitions",
            "NodesUnavailable",
        ),
        ("NodeDown", "NodesUnavailable"),
        ("PartitionNodeLimit", "NodesUnavailable"),
        ("PartitionDown", "PartitionDown"),
        ("PartitionInactive", "PartitionDown"),
        ("AssocGrpCPUMinutesLimit", "BudgetUsedUp"),
        ("AssocGrpBillingMinutes", "BudgetUsedUp"),
        ("QOSGrpCPUMinutesLimit", "BudgetUsedUp"),
        ("QOSGrpGRESMinutes", "BudgetUsedUp"),
        ("JobHeldUser", "Held"),
        ("launch failed requeued held", "Held"),
    ],
)
def test_a_job_that_waits_for_the_sites_administrators(reason: str, ours: str) -> None:
    found = job_status(job("PENDING", reason))
    assert (found.phase, found.reason, found.hopeless) == (JobPhase.QUEUED, ours, False)


@pytest.mark.parametrize(
    ("ended", "reason"),
    [
        (job("PREEMPTED"), "Preempted"),
        (job("NODE_FAIL"), "NodeFailed"),
        (job("TIMEOUT", "TimeLimit", 0, 15), "TimeLimit"),
        (job("CANCELLED", "", 0, 15), "Cancelled"),
        (job("COMPLETED", "", 0, 0), "Completed"),
        (job("OUT_OF_MEMORY", "", 0, 9), "OutOfMemory"),
        (job("DEADLINE"), "DeadlinePassed"),
        (job("FAILED", "NonZeroExitCode", 75, 0), "Stopped"),
        (job("FAILED", "NonZeroExitCode", 2, 0), "Refused"),
        (job("FAILED", "NonZeroExitCode", 1, 0), "Failed"),
        (job("FAILED", "BadConstraints", 1, 0), "ImpossibleRequest"),
        (job("FAILED", "RaisedSignal:9(Killed)", 0, 9), "Killed"),
        (job("FAILED", "JobLaunchFailure"), "LaunchFailed"),
    ],
)
def test_how_a_job_ended(ended: BatchJob, reason: str) -> None:
    found = job_status(ended)
    assert (found.phase, found.reason) == (JobPhase.ENDED, reason)


def test_a_client_that_gave_way_in_time_was_preempted() -> None:
    assert job_status(replace(job("FAILED", "NonZeroExitCode", 75, 0), preempted=True)).reason == "Preempted"


@pytest.mark.parametrize(
    ("limit", "lived", "reason"),
    [(3600, 3420, "Stopped"), (3600, 3361, "Stopped"), (3600, 300, "StoppedEarly"), (None, 3600, "StoppedEarly")],
)
def test_a_client_that_nobody_told_to_end_has_stopped_early(limit: float | None, lived: float, reason: str) -> None:
    """Slurm gives notice of the time limit up to a minute too early."""
    ended = replace(job("FAILED", "NonZeroExitCode", 75, 0), started=1000.0, ended=1000.0 + lived, limit=limit)
    assert unasked_status(ended, notice=180).reason == reason


def test_a_state_of_a_later_version_is_not_an_end() -> None:
    assert job_status(job("TELEPORTING")).phase is JobPhase.UNKNOWN
    assert job_status(job("COMPLETING", "NonZeroExitCode", 2, 0)).phase is JobPhase.ENDING


def test_a_job_that_another_cluster_runs_has_not_ended() -> None:
    assert job_status(job("REVOKED")).phase is JobPhase.RUNNING


def test_a_job_that_the_scheduler_forgot_has_ended() -> None:
    assert lost().phase is JobPhase.ENDED


@given(
    state=st.sampled_from(sorted(PHASES)) | st.text(max_size=20),
    reason=st.text(max_size=40),
    code=st.none() | st.integers(0, 255),
    signal=st.none() | st.integers(0, 64),
)
def test_every_job_has_a_status_without_the_users_words(
    state: str, reason: str, code: int | None, signal: int | None
) -> None:
    found = job_status(job(state, reason, code, signal))
    assert found.phase is PHASES.get(state, JobPhase.UNKNOWN)
    assert re.fullmatch(r"[A-Z][A-Za-z]+", found.reason)
    assert found.message
    assert len(reason) < 4 or reason not in found.message or reason in job_status(job(state, "", code, signal)).message
    assert not (found.hopeless and found.phase is not JobPhase.QUEUED)
