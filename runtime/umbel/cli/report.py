"""``umbel report``: writes the report of a run."""

import json
from pathlib import Path

import click

from umbel.analytics.report.export import export
from umbel.analytics.report.training_export import export_comparison, export_training
from umbel.cli.options import OUT
from umbel.errors import CliError
from umbel.job import load
from umbel.report import compare_page
from umbel.runner import program_results
from umbel.runner.directory import RunDirectory
from umbel.runner.reporting import read_report, write_report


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
    help="Also write the results here: tables as CSV, figures as SVG, and notes.txt. DIR may also be a comparison.",
)
def report_command(directory: Path, energy: Path | None, out: Path | None, folder: Path | None) -> int:
    """Regenerate the HTML report of the run in DIR.

    The report is a self-contained HTML file. It shows the learning curve, the time of each phase, how many silos sent
    an update, the bytes sent and received, an estimate of energy and CO2e, and the settings. You can also generate it
    while the run is in progress.
    """
    if folder is not None and (directory / compare_page.PAGE).exists():
        if out or energy:
            raise CliError(
                f"--out, --energy: {directory} is a comparison, which can only be exported; remove these options"
            )
        _list_export(export_comparison(_read_comparison(directory), folder), folder)
        return 0
    run = RunDirectory.open(directory)
    if folder is not None:
        job = load(run.job)
        if not job.spec.app.program:
            paths = export_training(read_report(run, job, energy), folder, directory)
        elif program_results.is_analysis(job) and run.result.exists():
            paths = export(program_results.read(run), folder)
        else:
            raise CliError(f"--export: {directory} has no analysis or evaluation results; remove the option")
        _list_export(paths, folder)
    click.echo(write_report(run, out, energy))
    return 0


def _list_export(paths: list[Path], folder: Path) -> None:
    """Prints the exported files, and warns about other tables and figures, which a reader would take for this run's."""
    click.echo("\n".join(map(str, paths)))
    written = {path.name for path in paths}
    others = sorted(
        path.name for path in folder.iterdir() if path.suffix in (".csv", ".svg") and path.name not in written
    )
    if others:
        fault = f"{folder} also has files that are not from this export: {', '.join(others)}"
        click.echo(f"warning: {fault}; remove them, or export to a new folder", err=True)


def _read_comparison(directory: Path) -> compare_page.ComparisonTables:
    """Reads the tables that `umbel compare` has written to the directory.

    Raises:
        CliError: The file is missing or unreadable.
    """
    try:
        return compare_page.ComparisonTables(**json.loads((directory / compare_page.TABLES).read_bytes()))
    except OSError, ValueError, TypeError:
        fault = f"{directory} has no readable {compare_page.TABLES}, which Umbel 0.8 and newer writes"
        raise CliError(f"--export: {fault}; run `umbel compare` again") from None
