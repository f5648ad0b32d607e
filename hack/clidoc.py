#!/usr/bin/env python3
"""Writes docs/reference/cli.md from the help of every command.

.venv/bin/python hack/clidoc.py          # prints it
.venv/bin/python hack/clidoc.py --write  # replaces docs/reference/cli.md
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path

import click

from umbel.cli.main import umbel

TARGET = Path(__file__).resolve().parents[1] / "docs/reference/cli.md"
WIDTH = 100

HEAD = """\
# Command line

The `--help` of every command. `umbel agent`, `hub`, `model`, `pool` and `silo` come with the package
[`umbel-operator`](../install.md#the-python-packages). [Running a job](../train/running.md#exit-codes) has the exit
codes. This page is made from the code by `hack/clidoc.py`.
"""


def _sections(command: click.Command, name: str, parent: click.Context | None) -> Iterator[str]:
    context = click.Context(command, parent, name, terminal_width=WIDTH, max_content_width=WIDTH)
    level = "##" if context.command_path.count(" ") < 2 else "###"
    yield f"{level} `{context.command_path}`\n\n```text\n{command.get_help(context)}\n```\n"
    if isinstance(command, click.Group):
        for child in command.list_commands(context):
            found = command.get_command(context, child)
            if found and not found.hidden:
                yield from _sections(found, child, context)


def page() -> str:
    return "\n".join([HEAD, *_sections(umbel, "umbel", None)])


if __name__ == "__main__":
    if sys.argv[1:] == ["--write"]:
        TARGET.write_text(page(), "utf-8")
    else:
        print(page(), end="")
