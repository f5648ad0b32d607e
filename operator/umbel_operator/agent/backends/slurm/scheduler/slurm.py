"""Talks to Slurm through its commands, because few sites offer its REST service, and its library changes with every
version."""

import os
import re
from collections.abc import Collection, Mapping, Sequence

from umbel_operator.agent.backends.slurm.scheduler import command, output
from umbel_operator.agent.backends.slurm.scheduler.base import (
    BatchJob,
    OutcomeUnknown,
    QueueFull,
    Rejected,
    Unavailable,
)
from umbel_operator.agent.backends.slurm.scheduler.command import CommandResult, NotInstalled, TimedOut
from umbel_operator.agent.backends.slurm.scheduler.errors import (
    explained,
    is_full_queue,
    is_temporary,
    may_have_arrived,
)
from umbel_operator.agent.backends.slurm.scheduler.job_status import REVOKED
from umbel_operator.agent.backends.slurm.scheduler.options import JobOptions

COMMAND_SECONDS = 30.0  # a controller that is down is noticed only after nine seconds
ID = re.compile(r"[0-9]{1,10}\Z")


class SlurmCommands:
    """A `BatchScheduler` that calls Slurm's commands.

    Args:
        environment: The agent's environment. The commands get only the variables that they need.
        cluster: The cluster to which the site's options send the jobs, or "" for the local one.
    """

    def __init__(
        self, environment: Mapping[str, str] | None = None, seconds: float = COMMAND_SECONDS, *, cluster: str = ""
    ) -> None:
        given = os.environ if environment is None else environment
        self._environment = command.scrubbed(given)
        self._inherited = command.inherited(given)
        self._seconds = seconds
        self._cluster = [f"--clusters={cluster}"] if cluster else []
        # In a federation, another cluster may run the job. Without a federation, the option has no effect.
        self._scope = self._cluster or ["--federation"]

    async def submit(self, script: str, options: JobOptions) -> str:
        try:
            arguments = options.arguments()
        except ValueError as error:
            raise Rejected(str(error)) from None
        try:
            done = await self._run(["sbatch", "--parsable", *arguments], script, self._inherited)
        except TimedOut:
            raise OutcomeUnknown(f"sbatch timed out after {self._seconds:g} s; the job may exist") from None
        if done.code == 0:
            try:
                return output.submitted(done.out)
            except output.NotUnderstood as error:
                raise OutcomeUnknown(f"{error}; the job may exist") from None
        if may_have_arrived(done.err):
            raise OutcomeUnknown(f"{explained(done.err)}; the job may exist")
        if is_full_queue(done.err):
            raise QueueFull(explained(done.err))
        raise _fault(done)

    async def queue(self) -> Sequence[BatchJob]:
        # Without --all, an ordinary user does not see jobs in hidden partitions.
        filters = ["--me", "--all", *self._scope, "--noheader", "--states=all"]
        arguments = ["squeue", *filters, f"--Format={output.QUEUE_FORMAT}"]
        done = await self._answer(arguments)
        if done.code:
            raise _fault(done)
        try:
            return output.queue(done.out)
        except output.NotUnderstood as error:
            raise Unavailable(str(error)) from None

    async def history(self, ids: Collection[str]) -> Mapping[str, BatchJob]:
        """Returns nothing if the site has no accounting, or if its command is not installed."""
        if not ids:
            return {}
        filters = [*self._scope, "--allocations", f"--jobs={','.join(map(_id, ids))}"]
        form = ["--noheader", "--parsable2", f"--delimiter={output.FIELD}", f"--format={output.HISTORY_FORMAT}"]
        try:
            done = await self._run(["sacct", *filters, *form])
        except TimedOut:
            raise Unavailable(f"sacct timed out after {self._seconds:g} s") from None
        except _Missing:
            return {}
        if done.code and "accounting storage is disabled" in done.err:
            return {}
        if done.code:
            raise _fault(done)
        try:
            return {job.id: job for job in output.history(done.out) if job.state != REVOKED}
        except output.NotUnderstood as error:
            raise Unavailable(str(error)) from None

    async def cancel(self, id: str, signal: str = "") -> None:
        if signal and not signal.isalnum():
            raise Rejected(f"{signal!r} is not a valid signal; use a name like TERM")
        done = await self._answer(["scancel", *self._cluster, *([f"--signal={signal}"] if signal else []), _id(id)])
        if done.code and not re.search(r"Invalid job id|already complet", done.err):
            raise _fault(done)

    # ---- pieces

    async def _answer(self, argv: list[str]) -> CommandResult:
        try:
            return await self._run(argv)
        except TimedOut:
            raise Unavailable(f"{argv[0]} timed out after {self._seconds:g} s") from None

    async def _run(
        self, argv: list[str], input: str = "", environment: Mapping[str, str] | None = None
    ) -> CommandResult:
        variables = self._environment if environment is None else environment
        try:
            return await command.run(argv, environment=variables, input=input, seconds=self._seconds)
        except NotInstalled as error:
            raise _Missing(f"{error} cannot be run; put Slurm's commands on the agent's PATH") from None


class _Missing(Unavailable):
    """A command of Slurm is not installed. Installing it solves the problem, so the call may be repeated."""


def _id(id: str) -> str:
    if not ID.match(id):
        raise Rejected(f"{id!r} is not a valid job ID")
    return id


def _fault(done: CommandResult) -> Unavailable | Rejected:
    words = explained(done.err or done.out)
    return Unavailable(words) if is_temporary(done.err) else Rejected(words)
