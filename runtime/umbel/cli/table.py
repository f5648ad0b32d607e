"""``umbel table``: shows how a silo's table is read. Nothing leaves the machine."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
import pydantic

from umbel.cli.options import Manifest
from umbel.common.console_table import format_table
from umbel.errors import CliError
from umbel.job import load, resolve
from umbel.manifest import document
from umbel.tables.errors import TableError
from umbel.tables.settings import LocalValues, TableSettings

if TYPE_CHECKING:
    from umbel.tables.overview import TableOverview
    from umbel.tables.table import Table

FILE = click.Path(path_type=Path, exists=True, dir_okay=False)


@click.command("table")
@click.argument("path", type=click.Path(path_type=Path), metavar="TABLE")
@click.option(
    "--job", type=Manifest(exists=True), help="Read the columns that this manifest declares, exactly as the job would."
)
@click.option(
    "--settings", type=FILE, help="A YAML file with the settings that a site file has under a dataset's `table`."
)
@click.option("--names", metavar="A,B,…", help="The names of all columns, for a file without a header.")
@click.option("--delimiter", metavar="CHARACTER", help="The delimiter: one character, or `tab`.")
@click.option("--decimal", type=click.Choice([".", ","]), help="The decimal mark.")
@click.option("--encoding", metavar="NAME", help="The encoding of a text file, like cp1250.")
@click.option("--sheet", metavar="NAME", help="The worksheet to read.")
@click.option("--rows", type=click.IntRange(0), default=5, show_default=True, help="Number of rows to show.")
def table_command(path: Path, job: Path | None, settings: Path | None, rows: int, **options: str | None) -> int:
    """Show how Umbel reads a table file.

    TABLE is a CSV, TSV, Parquet, xlsx, SAS, Stata or SPSS file. The command reads the whole file, and shows its format,
    a summary of each column, and the first rows. Settings that you omit are detected automatically. Nothing leaves this
    machine.
    """
    try:
        from umbel.tables.overview import TableOverview
    except ImportError as error:
        raise CliError(f"reading tables needs {error.name}; run pip install pyarrow python-calamine") from None
    chosen = _settings(settings, options)
    try:
        if job is None:
            survey = TableOverview.of_file(path, chosen, rows)
        else:
            with _open_for_job(path, job, chosen) as table:
                survey = TableOverview.of_table(table, rows)
    except TableError as error:
        raise CliError(error.text) from None
    _show(survey)
    return 0


def _open_for_job(path: Path, job: Path, settings: TableSettings) -> Table:
    """Opens the table with the columns that the job's analysis declares.

    Raises:
        CliError: The table does not fit the analysis. The message lists all faults of the file.
    """
    try:
        from umbel.analytics.table_faults import checked_table
    except ImportError as error:
        raise CliError(f"--job needs {error.name}, as every analysis does; run pip install {error.name}") from None
    analysis = resolve(load(job)).spec.analysis
    if analysis is None:
        raise CliError(f"{job} has no spec.analysis; omit --job to see all columns")
    table_or_faults = checked_table(path, analysis, settings)
    if isinstance(table_or_faults, list):
        raise CliError("\n".join(table_or_faults))
    return table_or_faults


def _settings(path: Path | None, options: Mapping[str, str | None]) -> TableSettings:
    fields = (document.read(path, "specify a file with a table's settings") if path else None) or {}
    if not isinstance(fields, dict):
        raise CliError(f"{path} must be a mapping, like `columns: [age, sex]`")
    given: dict[str, Any] = {name: value for name, value in options.items() if value is not None}
    if "names" in given:
        given["names"] = given["names"].split(",")
    try:
        return TableSettings.model_validate(fields | given)
    except pydantic.ValidationError as error:
        fault = error.errors()[0]
        where = [str(part) for part in fault["loc"]]
        place = f"--{where[0]}" if where and where[0] in given else f"{path}: {'.'.join(where)}".removesuffix(": ")
        model = LocalValues if len(where) > 1 else TableSettings
        known = ", ".join(field.alias or name for name, field in model.model_fields.items())
        text = (
            f"is not a known setting; valid settings are {known}"
            if fault["type"] == "extra_forbidden"
            else fault["msg"]
        )
        raise CliError(f"{place}: {text.removeprefix('Value error, ')}") from None


def _show(survey: TableOverview) -> None:
    _aligned([*survey.facts.items(), ("rows", f"{survey.rows:,}")])
    click.echo()
    _aligned(
        [
            ("column", "missing", "values"),
            *((column.name, f"{column.missing:,}", column.content) for column in survey.columns),
        ]
    )
    first = [*zip(*(column.first for column in survey.columns), strict=True)]
    if first:
        click.echo()
        _aligned([[column.name for column in survey.columns], *first])
    faults = [column.fault for column in survey.columns if column.fault]
    if faults:
        click.echo("\nA job cannot read these columns as numbers:")
        _aligned([("", fault) for fault in faults])


def _aligned(rows: Sequence[Sequence[str]]) -> None:
    rows = [
        ["".join(character if character.isprintable() else "?" for character in cell) for cell in row] for row in rows
    ]
    for line in format_table(rows):
        click.echo(line)
