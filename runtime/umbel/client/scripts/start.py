"""The first message to a script's process."""

import signal
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

from umbel.client.environment.user_process import StartedBy, UserProcess
from umbel.client.roles import Script, SharedModel
from umbel.common.contracts.script_command import DATA
from umbel.privacy.dp_sgd import DpSgd
from umbel.script.messages import Checkpoint, RankPlace
from umbel.script.privacy import ScriptPrivacy
from umbel.sdk.context import Context
from umbel.sdk.data_names import DataNames

# Makes a script exit. For the usual signals, scripts and trainers have handlers that go on to test or to save.
EXIT_SIGNAL = signal.SIGVTALRM


class ScriptStart(NamedTuple):
    """How to run a script.

    Attributes:
        command: The script's file, and its arguments.
        paths: Folders for its import path.
        data: What `umbel.script.data` returns.
        role: What `umbel.script.role` returns.
        place: Which rank it is, if the silo has several.
        checkpoints: The folder for its checkpoints.
        resumed: The one from before a restart.
    """

    command: Sequence[str]
    paths: Sequence[str]
    process: UserProcess
    data: DataNames
    role: str
    place: RankPlace | None
    privacy: ScriptPrivacy | None
    checkpoints: Path = Path()
    resumed: Checkpoint | None = None
    shared: SharedModel | None = None


def describe_start(script: Script, data: Path, ctx: Context, process: UserProcess, dp_sgd: DpSgd | None) -> ScriptStart:
    """Returns the start of a script on these data, without checkpoints and shared memory."""
    command = script.command
    # A real silo has its values in its command, and takes none from the server.
    if process.started_by is StartedBy.SIMULATION:
        command = command.with_values(ctx.config)
    arguments = [argument.replace(DATA, str(data.absolute())) for argument in command.filled().args]
    return ScriptStart(
        command=[str(script.folder / command.script), *arguments],
        paths=script.paths,
        process=replace(process, seed=ctx.seed),
        data=ctx.data,
        role=ctx.role,
        place=_describe_rank(ctx) if ctx.world_size > 1 else None,
        privacy=ScriptPrivacy(dp_sgd, ctx.silo, ctx.seed) if dp_sgd else None,
    )


def _describe_rank(ctx: Context) -> RankPlace:
    address = urlsplit(ctx.rendezvous)
    return RankPlace(ctx.rank, ctx.world_size, ctx.local_rank, address.hostname or "", address.port or 0)
