"""Parses and validates ``umbel client --jobs``."""

import math
from collections.abc import Mapping

import click

from umbel.errors import CliError
from umbel.privacy.terms import PrivacyFile


class JobLimit(click.ParamType):  # type: ignore[type-arg]  # generic since click 8.4 only
    """A positive number of jobs, or ``all``, which is converted to infinity."""

    name = "N|all"

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> float:
        text = str(value)
        if text == "all":
            return math.inf
        if not (text.isascii() and text.isdigit() and len(text) < 10 and int(text) > 0):
            self.fail(f"{text!r} is not a number of jobs; use a positive integer, or all", param, ctx)
        return int(text)


def check_jobs(jobs: float, approved: PrivacyFile | None, *, is_device: bool, conflicts: Mapping[str, bool]) -> None:
    """Checks that this client may follow successive jobs.

    Args:
        conflicts: Whether each setting that excludes --jobs is in use, by its name.

    Raises:
        CliError: It may not.
    """
    if not is_device:
        raise CliError(
            "--jobs is only for the devices of a pool, because a named silo approves each job; remove the option, or "
            "use a pool's certificate without --silo"
        )
    for name, is_used in conflicts.items():
        if is_used:
            raise CliError(f"--jobs cannot be combined with {name}")
    if approved is None:
        return
    if approved.terms.program or approved.terms.preparing_silos:
        raise CliError(
            "--jobs needs a pool's job in --privacy, but this file has a program; specify the pool's manifest"
        )
    if approved.terms.noise and jobs == math.inf:
        raise CliError(
            "--jobs all cannot be combined with differential privacy in --privacy, because each job costs its own "
            "epsilon; set --jobs to the number of jobs that this device's total budget allows"
        )
