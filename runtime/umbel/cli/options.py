"""What commands spell alike, so that what a user has learned from one holds for the others."""

from __future__ import annotations

import copy
from pathlib import Path
from typing import Any

import click

from umbel.common.job_folder import manifest_path

OUT = ("-o", "--out", "--output")  # where a command writes


class Manifest(click.Path):
    """The path of a manifest. A folder stands for the job.yaml in it."""

    def __init__(self, *, exists: bool = False) -> None:
        super().__init__(path_type=Path, exists=exists)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        return super().convert(manifest_path(value), param, ctx)


def add_alias(group: click.Group, alias: str, name: str) -> None:
    """Lets ``alias`` call the group's command ``name``. The help lists only ``name``."""
    command = copy.copy(group.commands[name])
    command.name, command.hidden = alias, True
    group.add_command(command)
