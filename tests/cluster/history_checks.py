"""Checks that a job's history lacks no round."""

from .two_clusters import Job

KEPT = 20  # rounds in a job's history


def no_round_is_missing(job: Job) -> int:
    """Checks that no committed round is missing or there twice. Returns the last one."""
    history = job.status["history"]
    committed = [entry["round"] for entry in history if entry["outcome"] == "Committed"]
    assert committed == list(range(committed[0] if len(history) == KEPT else 1, committed[-1] + 1))
    return int(committed[-1])


def history_is_whole(job: Job) -> None:
    """The same, for a job that has ended."""
    assert no_round_is_missing(job) == job.status["round"]["number"]
