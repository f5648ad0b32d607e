"""Pulls a job's image into a file before its client is submitted, because compute nodes often have no route out.

The agent's node may lack Apptainer, or the route. The compute nodes then pull the image themselves.
"""

import asyncio
import contextlib
import os
import secrets
from collections.abc import Mapping
from pathlib import Path

from umbel.common.contracts.image_pull import PULLING_SECONDS
from umbel_operator.agent.backends.slurm.jobs import ImageState, PullImage
from umbel_operator.agent.backends.slurm.scheduler import command
from umbel_operator.agent.settings.slurm import SlurmSettings
from umbel_operator.agent.storage.image_files import ImageFile
from umbel_operator.agent.values.client_records import Owner
from umbel_operator.agent.values.federatedclient import FederatedClient
from umbel_operator.service import logs


def file_to_pull(state_dir: Path, client: FederatedClient, slurm: SlurmSettings) -> ImageFile | None:
    """Returns the file for the client's image; None if it needs no image, or the site file names the file."""
    if slurm.container is None or client.image in slurm.container.images:
        return None
    return ImageFile.of(state_dir, client.image, Owner.of(client).folder)


async def pull(file: ImageFile, slurm: SlurmSettings, environment: Mapping[str, str]) -> str:
    """Pulls the image. Returns a warning for the administrator if that fails, or else ""."""
    assert slurm.container is not None
    partial = file.path.with_suffix(f".{secrets.token_hex(4)}.partial")
    # A copy in Apptainer's cache would stay after `umbel agent prune`.
    argv = [slurm.container.program, "--silent", "pull", "--disable-cache", str(partial), f"docker://{file.image}"]
    try:
        file.record()
        done = await command.run(argv, environment={**environment, **slurm.environment}, seconds=PULLING_SECONDS)
        if done.code == 0:
            partial.rename(file.path)
            return ""
        cause = done.err.strip().rpartition("\n")[2][:400] or f"exit code {done.code}"
    except command.NotInstalled as error:
        cause = f"{error} cannot be run here"
    except command.TimedOut:
        cause = f"not finished after {PULLING_SECONDS:g} s"
    except OSError as error:
        cause = str(error)
    finally:
        with contextlib.suppress(OSError):
            partial.unlink()
    return (
        f"cannot pull {file.image} on this node ({cause}), so every rank will pull it; if the compute nodes have no "
        "route to the registry, specify an image file in slurm.container.images"
    )


class ImagePulls:
    """The agent's pulls. They run in the background, so that a client can be denied or deleted meanwhile."""

    def __init__(self, environment: Mapping[str, str]) -> None:
        self._environment = environment
        self._tasks: dict[Path, asyncio.Task[None]] = {}  # the pulls that run, or have failed

    async def observe(self, file: ImageFile) -> ImageState:
        task = self._tasks.get(file.path)
        failed = task is not None and task.done()
        exists = await asyncio.to_thread(file.path.exists)
        return ImageState(file, exists=exists, failed=failed)

    def start(self, action: PullImage) -> None:
        """Starts the pull, unless it has been started or the file exists."""
        if action.file.path not in self._tasks:
            self._tasks[action.file.path] = asyncio.create_task(self._pull(action))

    def forget_failures(self) -> None:
        """Lets the next submission retry a pull that has failed."""
        self._tasks = {path: task for path, task in self._tasks.items() if not task.done()}

    async def _pull(self, action: PullImage) -> None:
        # The action may come from an observation made just before another pull of this file ended.
        if not await asyncio.to_thread(os.path.exists, action.file.path):
            logs.info("pulling an image", name=action.file.image)
            warning = await pull(action.file, action.slurm, self._environment)
            if warning:
                logs.warning("failed to pull an image", error=warning)
                return
            logs.info("pulled an image", name=str(action.file.path))
        del self._tasks[action.file.path]
