"""The options and arguments that several commands share."""

import copy
import os
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from umbel.common.contracts import log_levels
from umbel.common.job_folder import manifest_path
from umbel.errors import CliError
from umbel.report.units import quoted

OUT = ("-o", "--out", "--output")  # where a command writes
LOG_LEVEL = click.option(
    "--log-level",
    type=click.Choice(log_levels.LEVELS),
    envvar=log_levels.VARIABLE,
    help=f"Lowest level to log. Default: ${log_levels.VARIABLE}, or {log_levels.DEFAULT}.",
)


class Manifest(click.Path):
    """The path of a manifest. A folder stands for its job.yaml.

    Args:
        of_runs: Whether the directory of a run is accepted too.
    """

    def __init__(self, *, exists: bool = False, of_runs: bool = True) -> None:
        super().__init__(path_type=Path, exists=exists)
        self._of_runs = of_runs

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if Path(value).suffix == ".py" and os.path.isfile(value):
            remedy = f"`umbel new --script {quoted(Path(value))}` creates a manifest for it"
            raise CliError(f"{value} is a Python file, not a manifest; {remedy}")
        if not self._of_runs and all(os.path.exists(Path(value, name)) for name in ("run.json", "server")):
            raise CliError(
                f"{value} is a run directory; specify the job's manifest, or use --resume {quoted(Path(value))}"
            )
        return super().convert(manifest_path(value), param, ctx)


def refuse_options(why: str, *names: str) -> None:
    """Refuses the named parameters, which would have no effect.

    Raises:
        click.UsageError: The command line has one of the parameters.
    """
    ctx = click.get_current_context()
    given = [
        parameter.opts[-1] if isinstance(parameter, click.Option) else parameter.human_readable_name
        for parameter in ctx.command.params
        if parameter.name in names and ctx.get_parameter_source(parameter.name) is ParameterSource.COMMANDLINE
    ]
    if given:
        raise click.UsageError(f"{why}; omit {', '.join(given)}")


def add_alias(group: click.Group, alias: str, name: str) -> None:
    """Lets ``alias`` call the group's command ``name``. The help lists only ``name``."""
    command = copy.copy(group.commands[name])
    command.name = alias
    command.hidden = True
    group.add_command(command)
