"""Runs the simulations of a comparison for `umbel compare`, and prints the result."""

import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import click
from rich.console import Console
from rich.table import Table
from rich.text import Text

from umbel.cli.simulate_run import interrupt_on_termination, simulate_visibly
from umbel.common.contracts import exit_codes, job_states
from umbel.manifest.stored import warn_of_changes
from umbel.report.compare_page import PAGE
from umbel.report.comparison import caveats, failures, gain_notes, local_note, site_table, table, warnings
from umbel.report.units import short
from umbel.runner.directory import RunDirectory
from umbel.runner.progress import measured
from umbel.runner.reporting import all_warnings
from umbel.runner.simulated.compare_jobs import JobSource, read_baselines, read_jobs, read_target
from umbel.runner.simulated.comparison_runner import ComparisonRunner
from umbel.runner.simulated.simulation import SimulationResult
from umbel.runner.simulated.sweep import points, read_sweep
from umbel.simulation.executors.machines import ALONE, Machines
from umbel.simulation.settings import SimulationPlan

WIDE = 1000  # columns of a file or pipe, in which no line of the table is broken


def run_comparison(
    paths: Sequence[Path],
    given: Mapping[str, Any],
    seeds: int,
    sweep: Sequence[str],
    target: str | None,
    baselines: str | None,
    out: Path | None,
    quiet: bool,
    machines: Machines = ALONE,
) -> int:
    """Returns the exit code. Raises JobError or CliError."""
    others = read_baselines(baselines or "")
    each = range(1, seeds + 1) if seeds > 1 else ()
    jobs = read_jobs([JobSource(path) for path in paths], given, each, others, points(read_sweep(sweep)))
    for path in paths:
        warn_of_changes(path)
    goal = None if target is None else read_target(target, [job.job for job in jobs.values()])
    reported_faults: set[str] = set()  # in the clients' code

    def simulate(run: RunDirectory, plan: SimulationPlan, title: str) -> SimulationResult:
        ended = simulate_visibly(
            run, plan, title, quiet=quiet, machines=machines, told=reported_faults, show_warnings=False
        )
        if ended.outcome != job_states.COMPLETE:  # the warnings of complete runs follow the table
            for warning in all_warnings(run):
                click.echo(f"{title}: {warning}", err=True)
        if not quiet and ended.outcome != job_states.STOPPED:
            metrics = "" if plan.baseline == "local" else f": {measured(ended.rounds, ended.recent)}"
            click.echo(f"{title}: {ended.outcome}{metrics}")
        return ended

    interrupt_on_termination()
    comparing = ComparisonRunner(jobs, goal, out, local=not machines.dask)
    return _finish(comparing, comparing.run(simulate))


def _finish(comparing: ComparisonRunner, complete: bool) -> int:
    """Print the result. Returns the exit code."""
    variants = comparing.variants
    ended = sum(len(variant.runs) for variant in variants)
    failed = failures(variants)
    if ended:
        _print_table(*table(variants, comparing.target))
        for line in local_note(variants):
            click.echo(line)
        titles, rows = site_table(variants)
        if rows:
            click.echo()
            _print_table(titles, rows)
        for line in gain_notes(variants):
            click.echo(f"gain    {line}")
        click.echo(f"report  {short(comparing.folder / PAGE)}")
    for line in (*failed, *warnings(variants), *caveats(variants)):
        click.echo(line, err=True)
    if not complete:
        click.echo(f"Stopped: {ended} of {comparing.wanted} simulations have finished", err=True)
        return exit_codes.INTERRUPTED
    return exit_codes.FAILED if failed else exit_codes.DONE


def _print_table(titles: Sequence[str], rows: Sequence[Sequence[str]]) -> None:
    shown = Table(box=None, pad_edge=False, header_style="dim")
    for number, title in enumerate(titles):
        shown.add_column(Text(title), justify="right" if number else "left")
    for row in rows:
        shown.add_row(*map(Text, row))
    Console(width=None if sys.stdout.isatty() else WIDE).print(shown)
