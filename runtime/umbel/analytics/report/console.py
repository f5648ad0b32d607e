"""The result as plain text."""

import textwrap
from collections.abc import Iterator

from umbel.analytics.report import by_silo, describe_tables, model_tables, survival_tables
from umbel.analytics.report.upgrade import upgrade_result
from umbel.analytics.report.wording import Json, ReportTable, Wording
from umbel.common.console_table import format_table

TABLES = {
    "describe": describe_tables.tables,
    "glm": model_tables.glm,
    "survival": survival_tables.survival,
    "trees": model_tables.trees,
}
WIDTH = 100  # of sentences


def text(result: Json) -> str:
    result = upgrade_result(result)
    wording = Wording(result)
    lines = []
    for number, step in enumerate(result["steps"], 1):
        lines += ["", wording.heading(number, step), *textwrap.wrap(wording.basis(step), WIDTH)]
        for table in () if "failed" in step else (*TABLES[step["step"]](wording, step), *by_silo.tables(wording, step)):
            lines += ["", table.title, *_align_columns(table)]
            lines += [line for note in table.notes for line in textwrap.wrap(note, WIDTH)]
    lines += ["", *textwrap.wrap(wording.rules(), WIDTH)]
    return "\n".join(map(_blank_control_characters, lines[1:]))


def _blank_control_characters(line: str) -> str:
    """Replaces unprintable characters with spaces, so that a label from the manifest cannot control the terminal."""
    return "".join(character if character.isprintable() else " " for character in line)


def _align_columns(table: ReportTable) -> Iterator[str]:
    if not table.rows:
        return
    rows = [[f" {first}" if first.startswith(" ") else first, *rest] for first, *rest in (table.head, *table.rows)]
    yield from format_table(rows, right_from=1, gap=3, underline_header=True)
