"""A user of a site: submits jobs by the agent's adapter, watches them, and leaves none."""

import asyncio
import contextlib
import os
import shlex
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from ordinary_user import OrdinaryUser
from slurm_center import Center
from umbel_slurm.processes import PATH
from umbel_slurm.site import CONTROLLER, Site

from umbel_operator.agent.backends.slurm.scheduler.base import BatchJob
from umbel_operator.agent.backends.slurm.scheduler.command import CommandResult
from umbel_operator.agent.backends.slurm.scheduler.job_status import JobPhase, JobStatus, job_status
from umbel_operator.agent.backends.slurm.scheduler.options import JobOptions
from umbel_operator.agent.backends.slurm.scheduler.slurm import SlurmCommands

PATIENCE = 240.0


class CommandsOfUser(SlurmCommands):
    """The agent's adapter, whose commands run as an ordinary user. That user gets the test's files at each
    submission."""

    def __init__(self, environment: Mapping[str, str], user: OrdinaryUser, folder: Path) -> None:
        super().__init__(environment)
        self._user = user
        self._folder = folder

    async def submit(self, script: str, options: JobOptions) -> str:
        self._user.give(self._folder)
        return await super().submit(script, options)

    async def _run(self, argv: list[str], *arguments: Any) -> CommandResult:
        return await super()._run([*self._user.prefix, *argv], *arguments)


class SlurmUser:
    """The ordinary user of a `Center`, or the owner of any other site."""

    def __init__(self, site: Site, folder: Path) -> None:
        self.site = site
        self.folder = folder
        self.environment = {**os.environ, **site.environment, "PATH": PATH, "UMBEL_TEST_SECRET": "of the agent"}
        self.slurm = (
            CommandsOfUser(self.environment, site.user, folder)
            if isinstance(site, Center)
            else SlurmCommands(self.environment)
        )
        self.submitted: list[str] = []

    @classmethod
    @contextlib.contextmanager
    def at(cls, site: Site, folder: Path) -> Iterator[SlurmUser]:
        user = cls(site, folder)
        try:
            yield user
        finally:
            user.leave()

    def leave(self) -> None:
        """Restores the site for the next test."""
        for name in (CONTROLLER, *self.site.nodes):
            self.site.start_daemon(name)
        for job in self.site.run("squeue", "--all", "--noheader", "--format=%A").split():
            self.site.run("scancel", "--quiet", job)
        for node in self.site.nodes:
            with contextlib.suppress(Exception):  # an idle node cannot be resumed
                self.site.run("scontrol", "update", f"NodeName={node}", "State=RESUME")
        self.site.await_nodes(*self.site.nodes)

    def options(self, name: str = "umbel-test", **wishes: Any) -> JobOptions:
        defaults = {"time_seconds": 600, "comment": "umbel silo=test"}
        return JobOptions(name=name, folder=self.folder, output=self.folder / "output", **(defaults | wishes))

    async def submit(self, command: Sequence[str | Path], name: str = "umbel-test", **wishes: Any) -> str:
        """Submits a job as the agent does: the batch script execs `srun`, which passes signals on."""
        options = self.options(name, **wishes)
        line = shlex.join(["srun", "--export=ALL", f"--ntasks={options.tasks}", *map(str, command)])
        job = await self.slurm.submit(f"#!/bin/sh\nexec {line}\n", options)
        self.submitted.append(job)
        return job

    async def job(self, id: str) -> BatchJob:
        (found,) = (job for job in await self.slurm.queue() if job.id == id)
        return found

    def nodes(self, id: str) -> int:
        """Returns the number of nodes on which a job runs or ran."""
        return int(self.site.run("squeue", "--noheader", "--states=all", f"--jobs={id}", "--format=%D"))

    async def until(self, id: str, happened: Callable[[BatchJob, JobStatus], bool]) -> tuple[BatchJob, JobStatus]:
        end = time.monotonic() + PATIENCE
        while True:
            job = await self.job(id)
            if happened(job, job_status(job)):
                return job, job_status(job)
            assert time.monotonic() < end, f"waited {PATIENCE:g} s, and still {job}\n{self.said()}"
            await asyncio.sleep(0.2)

    async def until_phase(self, id: str, phase: JobPhase) -> tuple[BatchJob, JobStatus]:
        return await self.until(id, lambda _, found: found.phase is phase)

    def said(self) -> str:
        path = self.folder / "output"
        return path.read_text() if path.exists() else ""

    async def until_said(self, what: str, times: int = 1) -> None:
        end = time.monotonic() + PATIENCE
        while self.said().count(what) < times:
            assert time.monotonic() < end, f"waited {PATIENCE:g} s for {what!r}:\n{self.said()}"
            await asyncio.sleep(0.1)


def heeding(seconds: float = 0, code: int = 75) -> list[str]:
    """Returns a command that runs until TERM, reports the signal, and exits with ``code`` after ``seconds``."""
    script = f"trap 'echo told to end; sleep {seconds}; exit {code}' TERM; echo up; while :; do sleep 0.1; done"
    return ["sh", "-c", script]


def heedless() -> list[str]:
    return ["sh", "-c", "trap 'echo told to end' TERM; echo up; while :; do sleep 0.1; done"]
