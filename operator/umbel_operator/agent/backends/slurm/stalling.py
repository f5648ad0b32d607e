"""Detects work that can never fit into the time limit of a Slurm job. Pure.

A Slurm job has *stalled* if its client had a task from the start, reached the time limit, and neither delivered nor
saved anything. The next one would do the same, and use up the site's compute time.
"""

from umbel.client.reporting.first_task import seconds_waited
from umbel.status import reasons
from umbel_operator.agent.settings.slurm import SlurmSettings
from umbel_operator.agent.values.client_records import ClientStart

MAX_STALLED = 2
# A client had its task from the start if it was idle for at most this share of the limit, or only while it connected.
START_SHARE = 0.05
CONNECT_SECONDS = 10.0


def count_stalled(start: ClientStart, reason: str, first_task: str, slurm: SlurmSettings) -> int:
    """Returns how many Slurm jobs have stalled since the last progress, including the ended job of ``start``.

    Args:
        reason: Why that job has ended.
        first_task: The client's record of its unfinished first task.
    """
    waited = seconds_waited(first_task, start.job)
    if waited is None:
        return 0
    from_start = waited <= max(START_SHARE * slurm.time_limit_seconds, CONNECT_SECONDS)
    return start.stalled + 1 if from_start and reason in (reasons.TIME_LIMIT, reasons.STOPPED) else start.stalled


def describe(slurm: SlurmSettings) -> str:
    return (
        f"the client's task did not fit into the time limit of {slurm.time_limit_seconds} s in {MAX_STALLED} Slurm "
        "jobs, so no more are submitted; raise slurm.timeLimitSeconds in the site file and restart the agent"
    )
