"""Runs a command of the scheduler, always with a time limit, and without the agent's own environment."""

import asyncio
import contextlib
import os
import signal
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from umbel.common.processes.process_start import start_or_undo
from umbel.errors import UmbelError

# The variables with which a scheduler's commands find their configuration, their libraries and the user. SLURM_* and
# SBATCH_* variables of the agent must not be passed on, because they would become options of the jobs.
KEPT = ("HOME", "LD_LIBRARY_PATH", "LOGNAME", "PATH", "SLURM_CONF", "SLURM_CONF_SERVER", "TZ", "USER")
FIXED = {"LC_ALL": "C", "SLURM_TIME_FORMAT": "%s"}
PIPE_SECONDS = 1.0  # to wait for the pipes of a killed command


class TimedOut(UmbelError):
    """The command was killed, with everything that it had started."""


class NotInstalled(UmbelError):
    """The program is not on the PATH."""


@dataclass(frozen=True, slots=True)
class CommandResult:
    """The exit code and the output of a scheduler's command."""

    code: int
    out: str
    err: str


def scrubbed(environment: Mapping[str, str]) -> dict[str, str]:
    return inherited(environment) | FIXED


def inherited(environment: Mapping[str, str]) -> dict[str, str]:
    """Returns the variables that a job gets, too."""
    return {name: environment[name] for name in KEPT if name in environment}


async def run(argv: Sequence[str], *, environment: Mapping[str, str], input: str = "", seconds: float) -> CommandResult:
    """Runs a command and returns its result. If the caller is cancelled, the command is killed.

    Raises:
        TimedOut: If the command does not end within ``seconds``.
        NotInstalled: If the command cannot be started.
    """
    try:
        process = await _start(argv, environment)
    except FileNotFoundError:
        raise NotInstalled(argv[0]) from None
    except OSError as error:
        raise NotInstalled(f"{argv[0]}: {error.strerror}") from None
    try:
        async with asyncio.timeout(seconds):
            out, err = await process.communicate(input.encode())
    except TimeoutError:
        await _end(process)
        raise TimedOut(argv[0]) from None
    except BaseException:
        await _end(process)
        raise
    assert process.returncode is not None, "communicate waits for its end"
    return CommandResult(process.returncode, out.decode(errors="replace"), err.decode(errors="replace"))


async def _start(argv: Sequence[str], environment: Mapping[str, str]) -> asyncio.subprocess.Process:
    """Starts the command in a session of its own."""
    pipe = asyncio.subprocess.PIPE
    start = asyncio.create_subprocess_exec(
        *argv, stdin=pipe, stdout=pipe, stderr=pipe, env=environment, cwd="/", start_new_session=True
    )
    return await start_or_undo(start, _end)


async def _end(process: asyncio.subprocess.Process) -> None:
    """Kills the command's whole session, so that its pipes are closed. Must not be called after the command has ended
    by itself, because its number may belong to another process then."""
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    if process.returncode is None:
        await asyncio.shield(process.wait())
    # `wait` may return while the pipes are open. A daemon that has left the session can hold them for good.
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(PIPE_SECONDS):
            await process.communicate()
