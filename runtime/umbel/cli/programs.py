"""What `umbel run` and `umbel simulate` have in common for a job with an analysis or a program."""

from collections.abc import Callable
from typing import TYPE_CHECKING

import click

from umbel.common.contracts import exit_codes, job_states
from umbel.status.decoder import split_reason

if TYPE_CHECKING:
    from umbel.job import FederatedJob
    from umbel.runner.directory import RunDirectory

TABLE = click.option(
    "--table",
    multiple=True,
    metavar="[NAME=]FILE",
    help="YAML with a site file's `table` settings, for all datasets or one; may be repeated.",
)
NAMES = click.option(
    "--names",
    multiple=True,
    metavar="[NAME=]A,B,…",
    help="The columns of tables without a header, for all datasets or one; may be repeated.",
)


def table_options(command: Callable[..., int]) -> Callable[..., int]:
    return TABLE(NAMES(command))


def print_result(run: RunDirectory, job: FederatedJob) -> int:
    """Returns the exit code."""
    from umbel.report.units import short
    from umbel.runner import program_results

    if run.facts.outcome != job_states.COMPLETE:
        click.echo(": ".join(filter(None, (run.facts.outcome, run.facts.reason))), err=True)
        return exit_codes.FAILED if run.facts.outcome == job_states.FAILED else exit_codes.INTERRUPTED
    click.echo(f"{program_results.as_text(job, program_results.read(run)).rstrip()}\n")
    click.echo(f"Complete: sums over {len(job.spec.silos)} silos")
    click.echo(f"result  {short(run.result)}")
    click.echo(f"report  {short(run.report)}")
    _, warning = split_reason(run.facts.reason)
    if warning:
        click.echo(f"The result is incomplete: {warning}", err=True)
        return exit_codes.FAILED
    return exit_codes.DONE
