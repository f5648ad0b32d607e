"""Runs the process that calls the app's `initial`, within time and memory limits, and reports why it failed."""

import asyncio
import contextlib
import io
import math
import os
import sys

from umbel.common.contracts.error_lines import split_last_error
from umbel.common.contracts.failure_report import describe_end
from umbel.common.contracts.initial_fault import InitialFault
from umbel.common.processes import forks
from umbel.common.processes.hash_seed import with_hash_seed
from umbel.common.processes.spawn import Command, Spawned, spawn
from umbel.errors import UmbelError
from umbel.sizing.machine import own_memory
from umbel.sizing.need import MIB

CLIENT = "spec.app.client"
WATCH_SECONDS = 0.005  # in which a process cannot fill much more than 20 MB


class OverLimit(UmbelError):
    """The error that the process has taken too much time or memory, and was killed."""


async def run(arguments: list[str], seconds: float, memory: float) -> tuple[int, bytes]:
    """Returns the exit code and the standard error of the process. Raises OverLimit if it takes too long, or
    more than ``memory`` bytes."""
    # The buffer for stderr has no limit, so that it cannot fill up while nobody reads it.
    server = forks.for_user_code()
    stderr = asyncio.StreamReader(sys.maxsize)
    reading, writing = os.pipe()
    with io.FileIO(reading) as pipe:
        try:
            # The child never sees an update, so it need not overwrite the memory that it frees, as a pod's server does.
            environment = with_hash_seed({**os.environ, "MALLOC_PERTURB_": "0"})
            command = Command("umbel.client.initial", arguments, environment, (None, None, writing), fork_server=server)
            child = await spawn(command, server)
        finally:
            os.close(writing)
        try:
            loop = asyncio.get_running_loop()
            transport, _ = await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(stderr), pipe)
            with contextlib.closing(transport):
                async with asyncio.timeout(seconds):
                    await _watch(child, memory)
                    written = await stderr.read()
                    return await child.wait(), written
        except TimeoutError:
            raise OverLimit(f"the app's `initial` took longer than {seconds} s") from None
        finally:
            if child.returncode is None:
                child.kill()
                await child.wait()


async def _watch(child: Spawned, memory: float) -> None:
    """Polls the child's memory use until the child exits.

    A resource limit would not work, because it also counts weights that are only allocated or mapped.

    Raises:
        OverLimit: The child uses more than ``memory`` bytes.
    """
    while child.returncode is None and math.isfinite(memory):
        if own_memory(child.pid) > memory:
            raise OverLimit(f"the app's `initial` needs more than the {memory / MIB:.0f} MiB available")
        await asyncio.sleep(WATCH_SECONDS)


def fault_of_app(stderr: str, status: int | None) -> tuple[str, str]:
    """Returns the child's last message as one line, and the field that it is about, or "" if it has a failure code.

    It also prints what the child wrote before, such as a traceback. The child has never seen any data.
    """
    before, fault = split_last_error(stderr)
    written = before.strip("\n")
    if written:
        print(written, file=sys.stderr)
    if fault is None:
        how = describe_end(status) if status and status < 0 else f"exited with status {status}"
        return f"the process that ran `initial` {how}", CLIENT
    line = " ".join(fault.split())
    values = InitialFault.read(stderr) or InitialFault()
    if values.code:
        return line, ""
    return line.removeprefix(f"{values.field}: "), values.field or CLIENT
