"""The jobs of all clients at the scheduler, and the actions that a plan may contain for them. Pure."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from umbel_operator.agent.backends.slurm.scheduler.base import BatchJob
from umbel_operator.agent.backends.slurm.scheduler.job_status import REVOKED, JobPhase, job_status
from umbel_operator.agent.backends.slurm.scheduler.options import JobOptions
from umbel_operator.agent.settings.slurm import SlurmSettings
from umbel_operator.agent.storage.image_files import ImageFile
from umbel_operator.agent.values.client_records import ClientStart
from umbel_operator.agent.values.queue_time import QueueWait


@dataclass(frozen=True, slots=True)
class SubmitJob:
    """An action that records the start, and then submits the job."""

    folder: Path
    start: ClientStart
    script: str
    options: JobOptions


@dataclass(frozen=True, slots=True)
class CancelJob:
    """An action that ends a job.

    With ``signal``, the signal is only sent to the client, which then ends by itself. Without, the scheduler kills the
    job after its KillWait (30 s), which may be less than the client needs.
    """

    job: str
    signal: str = ""


@dataclass(frozen=True, slots=True)
class PullImage:
    """An action that starts to pull an image, unless the pull has been started."""

    file: ImageFile
    slurm: SlurmSettings


@dataclass(frozen=True, slots=True)
class ImageState:
    """What is known of an image that the agent has to pull."""

    file: ImageFile
    exists: bool = False
    failed: bool = False

    @property
    def is_awaited(self) -> bool:
        return not self.exists and not self.failed


@dataclass(frozen=True, slots=True)
class SlurmJobs:
    """The jobs that the scheduler shows.

    Attributes:
        history: The jobs that have left the queue.
        mark: The prefix of the comments of all jobs that this agent submits.
    """

    queue: Sequence[BatchJob] = ()
    history: Mapping[str, BatchJob] = field(default_factory=dict)
    mark: str = ""

    def find(self, start: ClientStart, silo: str) -> BatchJob | None:
        """Finds a start's job by its name, because its id may not be known. A job that has left the queue has ended,
        even if the accounting shows it as running, because a controller that crashed did not report the end."""
        name = job_name(silo, start.token)
        jobs = (*self.queue, *(job for job in self.history.values() if job_status(job).phase is JobPhase.ENDED))
        matches = [job for job in jobs if job.name == name]
        # In a federation of clusters, several may list the job. Those that do not run it say REVOKED.
        return min(matches, key=lambda job: job.state == REVOKED, default=None)

    def others(self, folder: Path, silo: str, tokens: Iterable[str]) -> list[BatchJob]:
        """Returns the client's jobs that belong to none of these starts."""
        names = {job_name(silo, token) for token in tokens}
        comment = self.comment(folder)
        strays = (job for job in self.queue if job.comment == comment and job.name not in names)
        return [job for job in strays if job_status(job).phase is not JobPhase.ENDED]

    def comment(self, folder: Path) -> str:
        return f"{self.mark} {folder.name}"


def queue_wait(job: BatchJob) -> QueueWait | None:
    """Returns the job's wait in the queue, if Slurm tells it. The start time of a queued job is only an estimate."""
    is_queued = job_status(job).phase is JobPhase.QUEUED
    ended = None if is_queued else job.started or job.ended
    if job.submitted is None or (ended is None and not is_queued):
        return None
    return QueueWait(job.submitted, ended)


def job_name(silo: str, token: str) -> str:
    """Returns the name of a start's job, which no other job has."""
    return f"umbel-{silo}-{token}"
