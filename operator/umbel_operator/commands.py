"""The entry points that add the control plane's commands to ``umbel``. They import nothing until they are used."""

import importlib
from typing import Any

import click

from umbel.common.imports import without_collection, without_rest_of

# These packages import a second API client, which takes half a second.
KUBERNETES = ("kubernetes", "kubernetes.aio", "kubernetes.aio.config")


def _load(location: str) -> click.Command:
    module, _, attribute = location.partition(":")
    without_rest_of(*KUBERNETES)
    with without_collection():
        found: click.Command = getattr(importlib.import_module(module), attribute)
    return found


class LazyCommand(click.Command):
    """A command that has only what a list of commands shows. It takes the rest from the real one at ``location``."""

    def __init__(self, name: str, location: str, short_help: str) -> None:
        self.name = name
        self.short_help = short_help
        self.hidden = False
        self.deprecated = False
        self._location = location

    def __getattr__(self, name: str) -> Any:
        return getattr(_load(self._location), name)


class Lazy(click.Group):
    """A group that imports the real one at ``location`` (module:attribute) when its commands or its help are needed."""

    def __init__(self, name: str, location: str, short_help: str) -> None:
        super().__init__(name=name, short_help=short_help)
        self._location = location

    def _real(self) -> click.Group:
        found = _load(self._location)
        assert isinstance(found, click.Group), self._location
        return found

    def list_commands(self, ctx: click.Context) -> list[str]:
        return self._real().list_commands(ctx)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        return self._real().get_command(ctx, cmd_name)

    def format_help_text(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        self.help = self._real().help
        super().format_help_text(ctx, formatter)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        self._real().format_commands(ctx, formatter)


agent = Lazy("agent", "umbel_operator.cli.agent.agent:agent", "Manage this silo's agent, approvals and results.")
hub = Lazy("hub", "umbel_operator.cli.hub:hub", "Run and maintain the hub.")
logs = LazyCommand("logs", "umbel_operator.cli.results.model:logs", "Print the log of a job's server.")
model = Lazy("model", "umbel_operator.cli.results.model:model", "Download, list and remove the models of jobs.")
pool = Lazy("pool", "umbel_operator.cli.pool:pool", "Manage the keys of device pools.")
silo = Lazy("silo", "umbel_operator.cli.silo:silo", "Invite, list, suspend and remove silos.")
status = LazyCommand(
    "status", "umbel_operator.cli.results.status:status", "Show a job's progress, metrics and problems."
)
