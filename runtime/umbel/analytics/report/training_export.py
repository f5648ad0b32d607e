"""Exports the results of a training, an evaluation job or a comparison, as `export` does those of an analysis."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import quote

from umbel.aggregation.gains import Gain
from umbel.analytics.report.drawing import ReportFigure
from umbel.analytics.report.export import encode_csv, encode_svg, write_files
from umbel.analytics.report.wording import ReportTable
from umbel.common.contracts import job_states
from umbel.errors import CliError
from umbel.report import by_silo, forest_plot, gains, models
from umbel.report.compare_page import SITES_NOTE, ComparisonTables
from umbel.report.metric_notes import describe_labels, label_metrics, list_caveats
from umbel.report.page import Report
from umbel.report.records import Record, SiloResults
from umbel.report.validation.curves import RATES, draw_curves, list_score_groups
from umbel.report.validation.estimates import Estimate, list_estimates, list_silo_estimates
from umbel.report.validation.forests import draw_forests
from umbel.report.validation.methods import write_methods
from umbel.report.validation.plot import Table


class ExportedFile(NamedTuple):
    """One table or figure of an export.

    Attributes:
        notes: The file's entry in notes.txt, starting with its title.
    """

    name: str
    content: bytes
    notes: Sequence[str]


def export_training(report: Report, folder: Path, job: object) -> list[Path]:
    """Writes the files into ``folder``, and returns their paths. ``job`` is named in an error. Raises CliError."""
    published = gains.gains_in(report.model_record)
    if published and not gains.select_compared(published):
        raise CliError(f"--export: {job} has {gains.describe_gains(published)[0]}; remove the option")
    records = [report.initial, *report.records] if report.initial else report.records
    files = [
        *_export_gains("gains", published, by_silo.find_last_by_silo(records), report.model_record),
        *_export_test_silos(report),
        *_export_metrics(records, label_metrics(records, report.model_record)),
        *_export_by_silo(records, report.initial),
    ]
    if not files and report.outcome == job_states.FAILED:
        raise CliError(f"--export: {job} failed ({report.reason}), and has no evaluation result")
    if not files:
        raise CliError(f"--export: {job} has no analysis or evaluation result; remove the option")
    return _write_with_notes(files, folder)


def export_comparison(tables: ComparisonTables, folder: Path) -> list[Path]:
    """Like `export_training`, for the result of `umbel compare`."""
    files = [_export_table("comparison", tables.jobs, tables.notes)]
    if tables.sites:
        files.append(_export_table("sites", tables.sites, [SITES_NOTE]))
    for seed, of_seed in tables.gains.items():
        files += _export_gains(f"gains-seed-{seed}", of_seed, silos={})
    return _write_with_notes(files, folder)


def _export_gains(
    name: str,
    published: Sequence[Gain],
    silos: Mapping[str, SiloResults],
    model_record: Mapping[str, Any] | None = None,
) -> Iterator[ExportedFile]:
    height, elements = forest_plot.draw_gains(published, silos)
    if elements:
        notes = [gains.TITLE, *gains.explain_gains(published, model_record), "", *gains.describe_gains(published)]
        yield _export_table(name, gains.tabulate_gains(published), notes)
        # A journal prints the caption itself, so the figure has no title.
        caption = forest_plot.CAPTION + (". Circles are single silos." if silos else ".")
        yield ExportedFile(
            f"{name}.svg",
            encode_svg(ReportFigure(title="", width=forest_plot.WIDTH, height=height, body=elements)),
            [caption],
        )


def _export_test_silos(report: Report) -> Iterator[ExportedFile]:
    """Yields the estimates and figures of the last model, and those of any other evaluation that the report shows."""
    shown = by_silo.shown_records(report.records)
    for record in reversed(shown):
        prefix = "" if record is shown[-1] else f"{_name_earlier(record, report.records)}-"
        if record.external is None:
            continue
        model = "" if report.evaluation else f" of the {models.name_model(record, report.records)} in test silos"
        methods = write_methods(record, has_masks=report.masks_test_silos)
        if estimates := list_estimates(record):
            yield _export_numbers(f"{prefix}estimates", [Estimate._fields, *estimates], [f"Estimates{model}", methods])
        if silo_estimates := list_silo_estimates(record):
            header = ["silo" if column == "subgroup" else column for column in Estimate._fields]
            notes = [f"Estimates{model}, by silo", *([] if estimates else [methods])]
            yield _export_numbers(f"{prefix}estimates-by-silo", [header, *silo_estimates], notes)
        groups = list_score_groups(record.external)
        for figure in (*draw_curves(groups), *draw_forests(record)):
            name = prefix + quote(figure.name, safe="")  # a metric's name can have a slash
            svg = encode_svg(ReportFigure("", figure.width, figure.height, figure.elements))
            yield ExportedFile(f"{name}.svg", svg, [f"{figure.title}. {figure.caption} Its data is in {name}.csv."])
            yield _export_numbers(name, figure.points, notes=[])
        if rows := [
            (metric.name, cut.cutoff, *chain(*cut.rates())) for metric in groups for cut in metric.thresholds()
        ]:
            header = ["metric", "threshold", *(rate + end for rate in RATES for end in ("", "_low", "_high"))]
            note = "Rates with 95% intervals, if risks from the threshold up count as positive"
            if any(metric.noise for metric in groups):
                note += ". The counts have noise for privacy, which the intervals include."
            yield _export_numbers(f"{prefix}thresholds", [header, *rows], [note])


def _name_earlier(record: Record, records: Sequence[Record]) -> str:
    """Returns the word in the file names of an evaluation before the last."""
    if record is models.find_best(records):
        return "best"
    return f"round-{record.round}" if record.round else "initial"


def _export_numbers(name: str, rows: Table, notes: Sequence[str]) -> ExportedFile:
    def format_cell(cell: object) -> str:
        if isinstance(cell, float):  # a large mean can differ from the ends of its interval only in the decimals
            return f"{cell:.6g}" if abs(cell) < 1 else f"{round(cell, 6):.15g}"
        return "" if cell is None else str(cell)

    return _export_table(name, [[format_cell(cell) for cell in row] for row in rows], notes)


def _export_metrics(records: Sequence[Record], labels: Mapping[str, str]) -> Iterator[ExportedFile]:
    rows = models.tabulate_models(records)
    if len(rows[0]) > 1:
        chosen = models.explain_choice(records)
        caveats = (f"Note that {text}." for text in list_caveats(records[-1]))
        yield _export_table("metrics", rows, ["Metrics of the models", *describe_labels(labels), *caveats, *chosen])


def _export_by_silo(records: Sequence[Record], initial: Record | None) -> Iterator[ExportedFile]:
    shown = by_silo.select_reported(records)
    for record in shown:
        name = "by-silo" if record is shown[-1] else f"by-silo-{_name_earlier(record, records)}"
        notes = [by_silo.name_table(record, records), by_silo.explain_table(record)]
        yield _export_table(name, by_silo.rows_of(record, initial), notes)


def _export_table(name: str, rows: Sequence[Sequence[str]], notes: Sequence[str]) -> ExportedFile:
    """Encodes a table as a CSV file. The first row is the header."""
    return ExportedFile(f"{name}.csv", encode_csv(ReportTable(name, rows[0], rows[1:])), notes)


def _write_with_notes(files: Iterable[ExportedFile], folder: Path) -> list[Path]:
    contents = {}
    paragraphs = []
    for file in files:
        contents[file.name] = file.content
        if file.notes:
            paragraphs.append(f"{file.name}: " + "\n".join(file.notes) + "\n")
    return write_files({**contents, "notes.txt": "\n".join(paragraphs).encode()}, folder)
