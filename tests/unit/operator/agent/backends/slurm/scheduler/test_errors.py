"""Slurm 22.05's error messages are explained."""

import pytest

from umbel_operator.agent.backends.slurm.scheduler.errors import (
    explained,
    is_full_queue,
    is_temporary,
    may_have_arrived,
)

REFUSED = "sbatch: error: Batch job submission failed: "


@pytest.mark.parametrize(
    ("said", "words"),
    [
        (
            "sbatch: error: invalid partition specified: nope\n" + REFUSED + "Invalid partition name specified",
            "partition",
        ),
        (REFUSED + "Invalid account or account/partition combination specified", "account"),
        (REFUSED + "Invalid qos specification", "quality of service"),
        ("sbatch: error: Invalid generic resource (gres) specification", "compare slurm.gpuType with `sinfo"),
        (
            "sbatch: error: Memory specification can not be satisfied\n"
            + REFUSED
            + "Requested node configuration is not available",
            "no node has as much memory",
        ),
        (REFUSED + "Invalid feature specification", "constraint"),
        (REFUSED + "Requested reservation is invalid", "reservation"),
        (REFUSED + "Requested node configuration is not available", "no node has the resources"),
        (REFUSED + "Requested time limit is invalid (missing or exceeds some limit)", "more time"),
        ("sbatch: error: lua: weekend\n" + REFUSED + "Unspecified error", "weekend"),
        (
            "sbatch: error: lua: no project in the database, try again\n" + REFUSED + "Unspecified error",
            "rejected the request",
        ),
        ("sbatch: error: lua: your last job timed out\n" + REFUSED + "Unspecified error", "rejected the request"),
    ],
)
def test_permanent_errors(said: str, words: str) -> None:
    assert not is_temporary(said)
    assert not may_have_arrived(said)
    assert words in explained(said)
    assert "\n" not in explained(said)


@pytest.mark.parametrize(
    ("said", "arrived"),
    [
        (REFUSED + "Unable to contact slurm controller (connect failure)", False),
        (
            "sbatch: error: If munged is up, restart with --num-threads=10\n"
            + REFUSED
            + "Protocol authentication error",
            False,
        ),
        (REFUSED + "Slurm temporarily unable to accept job, sleeping and retrying", False),
        (REFUSED + "Socket timed out on send/recv operation", True),
        (REFUSED + "Zero Bytes were transmitted or received", True),
    ],
)
def test_temporary_errors(said: str, arrived: bool) -> None:
    assert is_temporary(said)
    assert may_have_arrived(said) is arrived
    assert explained(said).startswith("the scheduler is not responding")


POLICY = REFUSED + "Job violates accounting/QOS policy (job submit limit, user's size and/or time limits)"


@pytest.mark.parametrize(
    ("limit", "full", "words"),
    [
        ("AssocMaxSubmitJobLimit", True, "limit on queued jobs"),
        ("AssocGrpSubmitJobsLimit", True, "limit on queued jobs"),
        ("QOSMaxCpuPerJobLimit", False, "more resources than its account"),
        ("QOSMaxWallDurationPerJobLimit", False, "more time than its account"),
    ],
)
def test_the_line_before_names_the_limit_of_an_account(limit: str, full: bool, words: str) -> None:
    said = f"sbatch: error: {limit}\n{POLICY}\n"
    assert is_full_queue(said) is full
    assert not is_temporary(said)
    assert words in explained(said)


def test_an_unnamed_limit_is_permanent() -> None:
    assert not is_full_queue(POLICY)
    assert "more resources than its account" in explained(POLICY)


def test_empty_and_endless_messages() -> None:
    assert "no output" in explained("\n")
    assert len(explained("x" * 10_000)) < 600
