"""The roles of a job's script."""

import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

from umbel.client.channel.requests import TaskRequest
from umbel.client.roles import JobCode, ModelMaker, ModelRequest, Script, SiloCode, SiloSetup
from umbel.client.scripts.client import ScriptClient, ScriptSettings
from umbel.client.scripts.sample import SampleModelMaker
from umbel.client.scripts.stores import DiskCheckpoints
from umbel.client.storage.client_files import ClientFiles
from umbel.common.contracts.script_command import ScriptCommand
from umbel.sdk.api import Client, Unsuitable
from umbel.sdk.context import Context, call_of
from umbel.sdk.reported_metrics import Remark


def find_script(command: ScriptCommand, paths: Iterable[str]) -> Script:
    """Looks for the script in the job's folders, and then in those of PYTHONPATH, as in an image.

    Raises:
        Unsuitable: The script is in none of them.
    """
    absolute = [os.path.abspath(path) for path in paths]
    folder = command.folder_among(absolute)
    if folder is None:
        raise Unsuitable(f"file {command.script} not found; specify a path relative to the manifest's folder")
    return Script(command, folder, absolute)


class ScriptCode(JobCode):
    """The code of a job with spec.app.script."""

    def __init__(self, script: Script) -> None:
        self._script = script

    def make_model_maker(self, request: ModelRequest) -> ModelMaker:
        return SampleModelMaker(self._script, request)

    def join_silo(self, setup: SiloSetup) -> SiloScript:
        settings = ScriptSettings(
            gpu_ranks=setup.gpu_ranks,
            shared=setup.shared,
            dp_sgd=setup.dp_sgd,
            has_checks=setup.checks_script,
            is_ending=setup.is_ending,
        )
        store = DiskCheckpoints(setup.state, setup.silo, setup.rank)
        return SiloScript(self._script, ScriptClient(self._script, settings, store))

    def apply[T](self, *, to_client: Callable[[Client], T], to_script: Callable[[Script], T]) -> T:
        return to_script(self._script)


class SiloScript(SiloCode):
    """A script in a real silo."""

    checks_frozen = True
    client: ScriptClient

    def __init__(self, script: Script, client: ScriptClient) -> None:
        super().__init__(client)
        self._script = script

    def initial(self, ctx: Context) -> Mapping[str, Any]:
        return SampleModelMaker(self._script, ModelRequest(), self.client.settings.dp_sgd).initial(ctx)

    def count(self, ctx: Context) -> tuple[object, Sequence[Remark]]:
        return self.client.num_examples(ctx), call_of(ctx).report.remarks

    def probe(self, parameters: dict[str, Any], ctx: Context) -> float:
        return self.client.probe(parameters, ctx)

    def complete_state(self) -> None:
        self.client.complete_checkpoint()

    def remove_old_state(self, files: ClientFiles, task: TaskRequest) -> None:
        files.remove_script_checkpoints(task, self.client.checkpoint)

    @property
    def model_settings(self) -> str:
        return self.client.model_settings
