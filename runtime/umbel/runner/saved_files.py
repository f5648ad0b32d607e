"""Tells the author of a local run or a simulation where the job's code has saved its files."""

from collections.abc import Iterator

from umbel.client.environment import workdir
from umbel.job import FederatedJob
from umbel.report.units import short
from umbel.runner.directory import RunDirectory

SHARED_DIRECTORY = (
    "simulated clients share their working directory, so spec.app.keepFiles keeps no files by silo; use `umbel run`"
)


def describe_saved_files(run: RunDirectory, job: FederatedJob) -> Iterator[str]:
    """Yields lines for the console; none if no silo has saved a file."""
    folders = [folder for silo in job.spec.silos if (folder := run.silo_state(silo.name) / workdir.NAME).exists()]
    if folders:
        others = ", and likewise for the other silos" if len(folders) > 1 else ""
        yield f"files   {short(folders[0])} (what the code has saved{others})"
        if job.spec.app.program and not job.spec.app.keep_files:
            yield "        a silo's pod keeps such files only with spec.app.keepFiles"


def describe_simulated_files(run: RunDirectory, job: FederatedJob) -> Iterator[str]:
    """Only a script has a process, and so a working directory, for each simulated silo."""
    yield from describe_saved_files(run, job)
    if job.spec.app.keep_files and not job.spec.app.script:
        yield f"files   {SHARED_DIRECTORY}"
