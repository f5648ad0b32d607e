"""The agent stops submitting a client whose task never fits into the time limit."""

import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from unit.operator.agent.bench import SLURM, Queue
from unit.operator.agent.silo import site_file

LIMIT = 3600


def settings(limit: int = LIMIT) -> dict[str, Any]:
    return {"datasets": {"named": {}}, "slurm": {**SLURM, "timeLimitSeconds": limit}}


@pytest.fixture
def queue(tmp_path: Path) -> Queue:
    queue = Queue(tmp_path, **settings())
    queue.begin()
    return queue


def run_allocation(queue: Queue, state: str = "TIMEOUT", *, record: str | None = None, **fields: Any) -> None:
    """Runs the queued job for the whole limit. By default, its client gets a task at once and does not finish it."""
    (job,) = queue.active
    queue.become(job.id, "RUNNING", started=queue.now, limit=float(LIMIT))
    queue.one_pass()
    text = json.dumps({"job": job.id, "waitedSeconds": 2}) if record is None else record.replace("ID", job.id)
    queue.folders[queue.only.folder] = replace(queue.only, first_task=text)
    queue.now += LIMIT
    queue.become(job.id, state, **fields)
    queue.one_pass()
    queue.one_pass()


@pytest.mark.parametrize("ending", [{"state": "TIMEOUT"}, {"state": "FAILED", "exit_code": 75}])
def test_two_stalled_jobs_end_the_submissions_until_the_limit_is_edited(queue: Queue, ending: dict[str, Any]) -> None:
    run_allocation(queue, **ending)
    run_allocation(queue, **ending)
    assert queue.said("Ready") == ("False", "TimeLimitTooShort")
    assert "time limit of 3600 s" in queue.words()
    queue.now += 7200
    queue.settle()
    assert (len(queue.jobs), queue.active) == (2, [])

    queue.site = site_file(**settings(2 * LIMIT))
    queue.settle()
    run_allocation(queue, **ending)
    assert len(queue.active) == 1, "the count has started again"


def test_preemptions_neither_count_nor_reset_the_count(queue: Queue) -> None:
    run_allocation(queue)
    run_allocation(queue, "PREEMPTED")
    run_allocation(queue, "FAILED", exit_code=75, preempted=True)
    run_allocation(queue, "NODE_FAIL")
    assert len(queue.active) == 1
    run_allocation(queue)
    assert queue.active == []


def test_progress_resets_the_count(queue: Queue) -> None:
    for record in (None, "", None, "", None):
        run_allocation(queue, record=record)
    assert len(queue.active) == 1


@pytest.mark.parametrize(
    "record",
    [
        '{"job": "ID", "waitedSeconds": 181}',  # more than 5% of an hour
        '{"job": "of an earlier Slurm job", "waitedSeconds": 0}',
        '{"job": "ID", "waitedSeconds": []}',
        "[" * 10_000,
    ],
    ids=["late task", "other job", "wrong type", "not JSON"],
)
def test_only_a_task_from_the_start_counts(queue: Queue, record: str) -> None:
    for _ in range(3):
        run_allocation(queue, record=record)
    assert len(queue.active) == 1
