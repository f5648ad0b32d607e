"""The options and the confirmation that `umbel model prune` and `umbel agent prune` share."""

import re
import sys

import click

from umbel.errors import CliError

UNIT_SECONDS = {"s": 1, "m": 60, "h": 3600, "d": 86_400, "w": 604_800}


def _parse_age(_: click.Context, __: click.Parameter, text: str | None) -> int:
    if text is None:
        return 0
    match = re.fullmatch(r"([0-9]{1,9})([smhdw])", text)
    if match is None:
        raise click.BadParameter(f"{text!r} is not a valid age; use a whole number with s, m, h, d or w, like 30d")
    return int(match[1]) * UNIT_SECONDS[match[2]]


OLDER_THAN = click.option(
    "--older-than",
    callback=_parse_age,
    metavar="AGE",
    help="Keep everything newer than this, like 90m, 12h, 30d or 4w. A job's age counts from its deletion.",
)
DRY_RUN = click.option("--dry-run", is_flag=True, help="Only list what would be removed.")
YES = click.option("--yes", is_flag=True, help="Do not ask. Required without a terminal.")


def has_terminal() -> bool:
    return sys.stdin is not None and sys.stdin.isatty()


def describe_action(keep_reason: str) -> str:
    return f"keep: {keep_reason}" if keep_reason else "remove"


def confirm_removal(count: int, size: str, *, dry_run: bool, yes: bool) -> bool:
    """Returns whether to remove the listed items, and asks the user if the options leave that open.

    Raises:
        CliError: There is no terminal in which to ask.
    """
    summary = f"{count} of these ({size})"
    if dry_run or not count:
        click.echo(f"would remove {summary}" if count else "nothing to remove")
        return False
    if yes:
        return True
    if not has_terminal():
        raise CliError(
            f"nothing was removed, because there is no terminal to ask for confirmation; add --yes to remove {summary}"
        )
    if click.confirm(f"Remove {summary} permanently?", err=True):
        return True
    click.echo("nothing was removed")
    return False
