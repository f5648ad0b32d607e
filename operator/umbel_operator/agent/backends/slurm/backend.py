"""Runs clients as jobs of a batch scheduler."""

import asyncio
import contextlib
import os
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace

from umbel.status import reasons
from umbel_operator.agent.backends.local import abandoned_snapshots, actions
from umbel_operator.agent.backends.local.disk_errors import reporting_disk_errors
from umbel_operator.agent.backends.slurm.images import ImagePulls, file_to_pull
from umbel_operator.agent.backends.slurm.jobs import CancelJob, PullImage, SlurmJobs, SubmitJob, queue_wait
from umbel_operator.agent.backends.slurm.queue import Queue
from umbel_operator.agent.backends.slurm.scheduler.base import (
    BatchJob,
    BatchScheduler,
    OutcomeUnknown,
    QueueFull,
    Rejected,
    Unavailable,
)
from umbel_operator.agent.backends.slurm.slurm_client import SlurmClient
from umbel_operator.agent.confinement.probe_result import collect_from_slurm
from umbel_operator.agent.settings.site import SiteFile
from umbel_operator.agent.storage.directory import (
    LOG,
    ClientFolder,
    StateDirectory,
    read_queue_time,
    rotate_large_log,
    write,
)
from umbel_operator.agent.values import queue_time
from umbel_operator.agent.values.backend_error import BackendError
from umbel_operator.agent.values.client_records import Owner
from umbel_operator.agent.values.federatedclient import FederatedClient
from umbel_operator.agent.values.plan import ClientPlan
from umbel_operator.api.names import short_hash
from umbel_operator.service import logs

POLL_SECONDS = 5.0  # how often the folders of started clients are checked
OUTAGE_SECONDS = 120.0  # the hub is told only of longer outages, because the controller may just be restarting
FULL_WORDS = "the site's limit on queued jobs is reached; the client will be resubmitted in a few minutes"
REJECTED_WORDS = "the site's scheduler rejected the job; see the agent's log"


class SlurmBackend:
    """The backend that runs each client as a job of a batch scheduler.

    Args:
        directory: The state directory. This agent holds its lock, and it is visible on the compute nodes.
        poll_seconds: How often the queue is read while nothing happens.
        outlet: HOST:PORT of the agent's outlet, or "" if the compute nodes have a route to the servers.
    """

    name = "slurm"

    def __init__(
        self,
        directory: StateDirectory,
        scheduler: BatchScheduler,
        poll_seconds: float,
        environment: Mapping[str, str] | None = None,
        outlet: str = "",
    ) -> None:
        self.outlet = outlet
        self._directory = directory
        self._scheduler = scheduler
        self._agent_environment = os.environ if environment is None else environment
        self._mark = f"umbel {short_hash(str(directory.path))}"
        self._lock = asyncio.Lock()
        self._queue = Queue(scheduler, poll_seconds)
        self._pulls = ImagePulls(self._agent_environment)
        self._fault = ""

    async def observe(self, name: str, client: FederatedClient | None, site: SiteFile) -> SlurmClient:
        folders = await asyncio.to_thread(self._folders_of, name)
        jobs = await self._jobs(folders)
        await asyncio.to_thread(_record_queue_times, folders, jobs, site.silo)
        home = self._directory.folder(Owner.of(client)) if client is not None else None
        managed = SlurmClient(
            client,
            site,
            folders=folders,
            jobs=jobs,
            home=home,
            environment=self._agent_environment,
            now=time.time(),
            outlet=self.outlet,
        )
        managed.earlier_state = self._directory.state_of(client.continues if client is not None else None)
        if client is not None and site.slurm is not None:
            file = file_to_pull(self._directory.path, client, site.slurm)
            with reporting_disk_errors():
                managed.image = await self._pulls.observe(file) if file is not None else None
        return managed

    async def execute(self, plan: ClientPlan) -> None:
        for action in plan.actions:
            match action:
                case SubmitJob():
                    self._pulls.forget_failures()
                    await self._submit(action)
                case PullImage():
                    self._pulls.start(action)
                case CancelJob(job, signal):
                    await self._cancel(job, signal)
                case _:
                    await asyncio.to_thread(self._carry_out, action)

    async def known(self) -> set[str]:
        folders = await asyncio.to_thread(self._all_folders)
        return {content.owner.client for content in folders if not content.owner.retained}

    async def count_trials(self) -> int:
        with reporting_disk_errors():
            return len(await asyncio.to_thread(self._directory.running_trials))

    async def remove_abandoned_snapshots(self) -> None:
        with reporting_disk_errors():
            await asyncio.to_thread(abandoned_snapshots.remove_on_disk, self._directory.path)

    async def watch(self, changed: Callable[[str], None]) -> None:
        before: dict[str, object] = {}
        while True:
            try:
                now = await self._client_fingerprints()
            except BackendError:
                now = before  # without an answer nothing is known to have changed; the workers report the error
            for name in now.keys() | before.keys():
                if now.get(name) != before.get(name):
                    changed(name)
            before = now
            await asyncio.sleep(POLL_SECONDS)

    # ---- the scheduler; one command runs at a time, so that no observation is older than an action

    async def _jobs(self, folders: tuple[ClientFolder, ...]) -> SlurmJobs:
        async with self._lock:
            starts = [content.start for content in folders if content.start is not None]
            has_unknown_job_id = any(not start.job and not start.refused for start in starts)
            queue = await self._read_queue(fresh=has_unknown_job_id)
            listed = {job.id for job in queue}
            gone = {start.job for start in starts if start.job} - listed
            history = await self._history(gone)
        return SlurmJobs(queue, history, self._mark)

    async def _history(self, gone: Collection[str]) -> Mapping[str, BatchJob]:
        """Asks the accounting how jobs ended that have left the queue. If the accounting does not answer, the rest of
        the observation is still valid."""
        try:
            return await self._scheduler.history(gone) if gone else {}
        except (Unavailable, Rejected) as error:
            logs.warning("Slurm accounting has no record of how a job ended", error=str(error))
            return {}

    async def _read_queue(self, *, fresh: bool = False) -> Sequence[BatchJob]:
        """Logs a fault once, not at every look."""
        try:
            jobs = await self._queue.jobs(fresh=fresh)
        except (Unavailable, Rejected) as error:
            last_fault = self._fault
            self._fault = str(error)
            raise _unreachable(error, log=last_fault != self._fault) from None
        self._fault = ""
        return jobs

    async def _submit(self, action: SubmitJob) -> None:
        """Records the start before it submits the job. An agent that dies in between knows which job to look for."""
        folder = action.folder
        start = action.start
        await asyncio.to_thread(self._carry_out, actions.RecordStart(folder, start))
        async with self._lock:
            self._queue.touched()
            try:
                job = await self._scheduler.submit(action.script, action.options)
            except OutcomeUnknown as error:
                logs.warning("it is not known whether a job was submitted", name=action.options.name, error=str(error))
                return
            except Unavailable as error:
                raise _unreachable(error) from None
            except QueueFull as error:
                logs.warning("the scheduler is not accepting more jobs", name=action.options.name, error=str(error))
                start = replace(start, refused=reasons.QUEUE_FULL, words=FULL_WORDS)
            except Rejected as error:
                logs.error("the scheduler rejected a job", name=action.options.name, error=str(error))
                start = replace(start, refused=reasons.SUBMISSION_REFUSED, words=REJECTED_WORDS)
            else:
                logs.info("submitted a job", name=action.options.name)
                start = replace(start, job=job)
        await asyncio.to_thread(self._carry_out, actions.RecordStart(folder, start))

    async def _cancel(self, job: str, signal: str) -> None:
        async with self._lock:
            self._queue.touched()
            try:
                await self._scheduler.cancel(job, signal)
            except (Unavailable, Rejected) as error:
                raise _unreachable(error) from None
        logs.info("stopping a client" if signal else "cancelled a job", name=job)

    async def _client_fingerprints(self) -> dict[str, object]:
        """Returns a fingerprint of each client's state, which changes whenever something happens to the client."""
        folders = await asyncio.to_thread(self._watched_folders)
        if not any(content.start for content in folders):
            return {content.owner.client: content.report for content in folders}
        async with self._lock:
            queue = await self._read_queue()
        mark = SlurmJobs(mark=self._mark)
        fingerprints: dict[str, object] = {}
        for content in folders:
            comment = mark.comment(content.folder)
            job_states = [(job.id, job.state, job.reason, job.restarts) for job in queue if job.comment == comment]
            fingerprints[content.owner.client] = (
                fingerprints.get(content.owner.client),
                content.fault is None,
                content.report,
                content.state_id,
                content.paused_start,
                job_states,
            )
        return fingerprints

    # ---- called in threads

    def _folders_of(self, name: str) -> tuple[ClientFolder, ...]:
        with reporting_disk_errors():
            return self._directory.of(name)

    def _all_folders(self) -> list[ClientFolder]:
        with reporting_disk_errors():
            folders = self._directory.all()
            for content in folders:
                _collect_output(content)
            return folders

    def _watched_folders(self) -> list[ClientFolder]:
        """Spares the shared file system: the folders of ended jobs are read only by reconciles and sweeps."""
        with reporting_disk_errors():
            folders = self._directory.refresh_started()
            for content in folders:
                if content.start is not None:
                    _collect_output(content)
            return folders

    def _carry_out(self, action: object) -> None:
        with reporting_disk_errors():
            actions.carry_out(action)


def _collect_output(content: ClientFolder) -> None:
    rotate_large_log(content.folder / LOG)
    for message in collect_from_slurm(content.folder):
        logs.warning("a client's container is not confined as configured", client=content.owner.client, error=message)


def _record_queue_times(folders: Sequence[ClientFolder], jobs: SlurmJobs, silo: str) -> None:
    """Adds the wait of each folder's current job to the total in that folder."""
    for content in folders:
        job = jobs.find(content.start, silo) if content.start is not None else None
        wait = queue_wait(job) if job is not None else None
        if wait is None:
            continue
        with contextlib.suppress(OSError):  # the next observation tries again
            updated = queue_time.add_wait(read_queue_time(content.folder), wait, time.time())
            if updated is not None:
                write(content.folder / queue_time.FILE, updated.text())


def _unreachable(error: Unavailable | Rejected, *, log: bool = True) -> BackendError:
    if log:
        logs.warning("a call to the scheduler failed", error=str(error))
    message = "the site's scheduler is not responding to the agent; queued and running jobs are not affected"
    return BackendError(reasons.SCHEDULER_UNREACHABLE, message, temporary=True, patience=OUTAGE_SECONDS)
