"""Runs a trial on the agent's own machine: in a container without a network, or as a plain process."""

import asyncio
import contextlib
import os
import signal
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from umbel.common.contracts import trial_messages
from umbel.common.processes import lifeline
from umbel_operator.agent.backends.container import command_line, describe, runner
from umbel_operator.agent.backends.container.spec import SPEC
from umbel_operator.agent.backends.local import client_command
from umbel_operator.agent.decisions import client_variables
from umbel_operator.agent.settings.engines import opens_network
from umbel_operator.agent.storage.directory import STATE, TMP, write
from umbel_operator.agent.trials.trial import Trial

STOP_SECONDS = 5.0  # from TERM to KILL
POLL_SECONDS = 0.1


async def run_in_container(trial: Trial, folder: Path) -> int:
    """Returns the exit code."""
    client = trial.client
    site = trial.site
    assert site.process is not None
    spec = describe.describe_container(client, site, folder, client_command.python("python3", trial_messages.MODULE))
    variables = trial.variables(
        data=describe.data_path(client, site), state=str(describe.INSIDE / STATE), paths=site.process.app_path
    )
    spec = replace(spec, environment={**spec.environment, **variables})
    if opens_network(spec.options):
        # A job's container has a network, so what the probe sees in this one is not kept as the dataset's result.
        spec = replace(spec, options=command_line.without_network(spec.options), dataset="")
    write(folder / SPEC, spec.text())
    return await _run(trial, runner.command(folder, ends_with_caller=True), os.environ, folder)


async def run_as_process(trial: Trial, folder: Path) -> int:
    """Returns the exit code."""
    client = trial.client
    site = trial.site
    process = site.process
    assert process is not None
    (folder / TMP).mkdir()
    environment = {"TMPDIR": str(folder / TMP), **client_variables.gpu(client, site)}
    environment |= client_command.environment(client, site, process.environment, os.environ)
    environment |= trial.variables(
        data=site.datasets[client.dataset].path,
        state=str(folder / STATE),
        paths=process.app_path,
        secret_env=client_command.secret_files(site.datasets[client.dataset]),
    )
    environment[lifeline.VARIABLE] = str(os.getpid())
    return await _run(trial, client_command.python(str(process.python), trial_messages.MODULE), environment, folder)


async def _run(trial: Trial, command: Sequence[str], environment: Mapping[str, str], folder: Path) -> int:
    """The child has a session of its own, so that Ctrl-C reaches only this command, which then ends all of it."""
    child = await asyncio.create_subprocess_exec(
        *command,
        stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
        cwd=folder / STATE,
        env=environment,
        start_new_session=True,
        umask=0o077,
    )

    async def copy_output() -> None:
        assert child.stdout is not None
        while block := await child.stdout.read(1 << 16):
            trial.show(block)

    async def until_ended() -> int:
        # `wait` would also wait for the pipe, which a leftover worker of the job's code may hold.
        while child.returncode is None:  # noqa: ASYNC110
            await asyncio.sleep(POLL_SECONDS)
        return child.returncode

    copying = asyncio.create_task(copy_output())
    try:
        code = await until_ended()
    finally:
        with contextlib.suppress(ProcessLookupError, TimeoutError):
            child.terminate()
            await asyncio.wait_for(until_ended(), STOP_SECONDS)
        with contextlib.suppress(ProcessLookupError):
            os.killpg(child.pid, signal.SIGKILL)
        await asyncio.wait([copying], timeout=STOP_SECONDS)
    return code if code >= 0 else 128 - code
