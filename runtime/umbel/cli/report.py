"""``umbel report``: writes the report of a run."""

from __future__ import annotations

from pathlib import Path

import click

from umbel.analytics.report.export import export, export_gains
from umbel.cli.options import OUT
from umbel.job import load
from umbel.report.gains import gains_in
from umbel.runner import program_results
from umbel.runner.directory import RunDirectory
from umbel.runner.model_records import read_model_record
from umbel.runner.reporting import write_report


@click.command("report")
@click.argument("directory", type=click.Path(path_type=Path), metavar="DIR")
@click.option(
    "--energy",
    type=click.Path(path_type=Path, exists=True, dir_okay=False),
    help="Assumptions for CO2e; default DIR/energy.yaml.",
)
@click.option(*OUT, type=click.Path(path_type=Path), help="File to write the report to; default DIR/report.html.")
@click.option(
    "--export",
    "folder",
    type=click.Path(path_type=Path),
    metavar="FOLDER",
    help="For an analysis or results.compareWith: also write tables as CSV, figures as SVG, and notes.txt here.",
)
def report_command(directory: Path, energy: Path | None, out: Path | None, folder: Path | None) -> int:
    """Write the report of the run in DIR again.

    It is one HTML file that loads nothing else. It shows the learning curve, the time of each phase, how many silos
    sent an update, the bytes sent and received, an estimate of energy and CO2e, and the settings. You can also write it
    while the run goes on.
    """
    run = RunDirectory.open(directory)
    if folder is not None:
        if program_results.is_analysis(load(run.job)) and run.result.exists():
            paths = export(program_results.read(run), folder)
        else:
            paths = export_gains(gains_in(read_model_record(run)), folder, directory)
        click.echo("\n".join(map(str, paths)))
    click.echo(write_report(run, out, energy))
    return 0
