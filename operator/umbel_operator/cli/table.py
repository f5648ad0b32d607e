"""Prints a table on standard output."""

from typing import Any

import click

from umbel.common.console_table import format_table


def show(rows: list[list[Any]]) -> None:
    """Prints the rows with aligned columns. The first row is the header."""
    for line in format_table([list(map(str, row)) for row in rows]):
        click.echo(line)
