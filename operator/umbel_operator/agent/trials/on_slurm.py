"""Runs a trial as a Slurm job, with the options and the environment of a client's job."""

import asyncio
import contextlib
import os
import time
from dataclasses import replace
from pathlib import Path

from umbel.common.contracts import exit_codes, trial_messages
from umbel_operator.agent.backends.local import client_command
from umbel_operator.agent.backends.slurm import container, images
from umbel_operator.agent.backends.slurm.job import SlurmJob
from umbel_operator.agent.backends.slurm.queue import Queue
from umbel_operator.agent.backends.slurm.scheduler.base import BatchError, BatchJob, BatchScheduler, Unavailable
from umbel_operator.agent.backends.slurm.scheduler.job_status import JobPhase, job_status
from umbel_operator.agent.confinement.probe_result import collect_from_slurm
from umbel_operator.agent.storage.directory import LOG, STATE, TOKEN, write
from umbel_operator.agent.trials.trial import POLL_SECONDS, Trial
from umbel_operator.agent.values.federatedclient import ServerAddress

CANCEL_SECONDS = 60.0  # Slurm kills a cancelled job after 30 s


async def run_on_slurm(trial: Trial, folder: Path, scheduler: BatchScheduler) -> int:
    """Returns the exit code. Raises BatchError or OSError."""
    name = f"umbel-{trial.client.name}"
    job = _batch_job(trial, folder)
    job = replace(job, image_file=await _pull_image(trial, job))
    queue = Queue(scheduler, job.slurm.poll_seconds)
    write(folder / TOKEN, name)
    write(folder / LOG, "")
    try:
        job_id = await scheduler.submit(job.script(name), job.options(name, "umbel trial"))
        trial.tell(f"submitted as Slurm job {job_id}")
        return await _follow(trial, folder / LOG, scheduler, queue, name, job_id)
    finally:
        await _cancel(scheduler, queue, name)
        for message in collect_from_slurm(folder):
            trial.tell(f"warning: {message}")


def _batch_job(trial: Trial, folder: Path) -> SlurmJob:
    slurm = trial.site.slurm
    assert slurm is not None
    dataset = trial.site.datasets[trial.client.dataset]
    data = dataset.path if slurm.container is None or dataset.path is None else container.data_path(dataset.path)
    variables = trial.variables(
        data=data, state=str(folder / STATE), paths=slurm.app_path, secret_env=client_command.secret_files(dataset)
    )
    slurm = slurm.model_copy(update={"environment": {**slurm.environment, **variables}})
    no_server = ServerAddress("", "")
    return SlurmJob(
        client=trial.client,
        site=trial.site,
        slurm=slurm,
        server=no_server,
        folder=folder,
        environment=os.environ,
        module=trial_messages.MODULE,
    )


async def _pull_image(trial: Trial, job: SlurmJob) -> Path | None:
    """Returns the file of an image that the site file does not map to one, if this node can pull it."""
    file = images.file_to_pull(job.folder.parents[1], job.client, job.slurm)
    if file is None:
        return None
    if not file.path.exists():
        trial.tell(f"pulling {file.image}")
        warning = await images.pull(file, job.slurm, os.environ)
        if warning:
            trial.tell(f"warning: {warning}")
            return None
    return file.path


async def _follow(trial: Trial, log: Path, scheduler: BatchScheduler, queue: Queue, name: str, job_id: str) -> int:
    """Shows the job's output until it has ended."""
    shown_bytes = 0
    code: int | None = None
    while code is None:
        await asyncio.sleep(POLL_SECONDS)
        code = await _exit_code(trial, scheduler, queue, name, job_id)
        output = await asyncio.to_thread(_read_from, log, shown_bytes)
        shown_bytes += len(output)
        trial.show(output)
    return code


def _read_from(log: Path, offset: int) -> bytes:
    """Opens the file anew, because only then does NFS show what another node has written."""
    with log.open("rb") as file:
        file.seek(offset)
        return file.read()


async def _exit_code(trial: Trial, scheduler: BatchScheduler, queue: Queue, name: str, job_id: str) -> int | None:
    """Returns None while the job has not ended, or Slurm does not answer."""
    try:
        job = await _find_job(queue, name)
    except Unavailable:
        return None
    if job is None:  # the queue may forget an ended job between two looks
        with contextlib.suppress(BatchError):
            job = (await scheduler.history([job_id])).get(job_id)
        if job is not None and job_status(job).phase is not JobPhase.ENDED:
            job = None  # the accounting has missed its end
    if job is None:  # Slurm has forgotten it, so only its output tells how it has ended
        return exit_codes.DONE
    if job_status(job).phase is not JobPhase.ENDED:
        return None
    if job.state not in ("COMPLETED", "FAILED"):
        trial.tell(f"Slurm has ended the job as {job.state}")
    return job.exit_code or (exit_codes.DONE if job.state == "COMPLETED" else exit_codes.FAILED)


async def _cancel(scheduler: BatchScheduler, queue: Queue, name: str) -> None:
    """Finds the job by its name, since an interrupted submission returns no id. Waits until it writes no more files."""
    deadline = time.monotonic() + CANCEL_SECONDS
    is_cancelled = False
    queue.touched()
    while (job := await _find_job(queue, name)) and job_status(job).phase is not JobPhase.ENDED:
        if time.monotonic() > deadline:
            return
        if not is_cancelled:
            await scheduler.cancel(job.id)
            is_cancelled = True
        await asyncio.sleep(POLL_SECONDS)


async def _find_job(queue: Queue, name: str) -> BatchJob | None:
    return next((job for job in await queue.jobs() if job.name == name), None)
