"""The first message to a script's process."""

from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from umbel.client.environment.user_process import UserProcess
from umbel.script.messages import Checkpoint, RankPlace
from umbel.script.privacy import ScriptPrivacy
from umbel.sdk.data_names import DataNames
from umbel.tensors.layout import Layout


class SharedModel(NamedTuple):
    """The shared memory that holds a real silo's working copy of the model."""

    descriptor: int
    layout: Layout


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
    checkpoints: Path
    resumed: Checkpoint | None
    shared: SharedModel | None
    privacy: ScriptPrivacy | None = None
