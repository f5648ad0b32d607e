"""What the agent needs from a batch scheduler."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol

from umbel.errors import UmbelError
from umbel_operator.agent.backends.slurm.scheduler.options import JobOptions


class BatchError(UmbelError):
    """The scheduler did not do what it was told. The message is for the silo's administrator."""


class Unavailable(BatchError):
    """The scheduler did not answer, or could not. Nothing is known then, and the call may be repeated."""


class OutcomeUnknown(Unavailable):
    """A submission was interrupted, so the job may exist. Look for its name in `queue` before you submit it again."""


class Rejected(BatchError):
    """The scheduler has refused the call, and would refuse it again."""


class QueueFull(Rejected):
    """A submission was refused because the account has as many queued jobs as it may. There is room once a job ends."""


@dataclass(frozen=True, slots=True)
class BatchJob:
    """One job as the scheduler shows it now. Times are seconds since the epoch.

    Attributes:
        state: The scheduler's own term, which `job_status` explains.
        reason: The scheduler's own term, which `job_status` explains.
        exit_code: The exit code of the batch script, if any.
        signal: The signal that ended the batch script, if any.
        restarts: How often the job was requeued. Requeueing does not change the job's ID.
        limit: The time limit in seconds, or None without a limit.
        preempted: Whether the job was notified of preemption. The accounting does not record this for a job that then
            ended by itself.
    """

    id: str
    state: str
    name: str
    comment: str = ""
    reason: str = ""
    submitted: float | None = None
    started: float | None = None
    ended: float | None = None
    exit_code: int | None = None
    signal: int | None = None
    restarts: int = 0
    limit: float | None = None
    preempted: bool = False


class BatchScheduler(Protocol):
    """The interface of a batch scheduler. Every method raises Unavailable or Rejected, and has its own time limit."""

    async def submit(self, script: str, options: JobOptions) -> str:
        """Submits a job and returns its id. The script gets only those of the agent's environment variables that the
        scheduler's commands need. Also raises OutcomeUnknown and QueueFull."""
        ...

    async def queue(self) -> Sequence[BatchJob]:
        """Returns this user's jobs, also those that have just ended. After some minutes the scheduler forgets them
        (Slurm: MinJobAge), and only `history` may know them."""
        ...

    async def history(self, ids: Collection[str]) -> Mapping[str, BatchJob]:
        """Returns what the scheduler's accounting knows about these jobs; empty without accounting."""
        ...

    async def cancel(self, id: str, signal: str = "") -> None:
        """Ends a job as the scheduler does it: with TERM, and with KILL after its KillWait. With ``signal``, such as
        ``TERM``, only sends this signal to the job's steps. A job that has ended is no error."""
        ...
