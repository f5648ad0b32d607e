"""The report's tables as CSV files, and its figures as SVG files that need nothing else.

They have the report's numbers, which follow from result.json alone. After the report's columns, a table has one for
each rounded column, with how far its cells can be from the exact values. A CSV file is only a table, so what the report
says about it goes into notes.txt.
"""

import csv
import html
import io
import re
import textwrap
from collections.abc import Iterator, Sequence
from pathlib import Path

from umbel.analytics.report.document import exhibits, is_in_report
from umbel.analytics.report.drawing import ReportFigure, box, color, text
from umbel.analytics.report.upgrade import upgrade_result
from umbel.analytics.report.wording import ABSENT, Json, ReportTable, Wording
from umbel.errors import CliError

# The report's light theme, without CSS variables, which drawing programs do not know.
PALETTE = ("#0b6fb8", "#d9820b", "#0b8f72", "#c2679c", "#5cb3e4", "#c4532a", "#a3abb6")
COLORS = {color(index): value for index, value in enumerate(PALETTE)} | {
    "c-evaluate": PALETTE[0],
    "c-train": PALETTE[1],
}
STYLE = """
text { fill: #444; font-family: Helvetica, Arial, sans-serif; font-size: 11px; }
text.ink { fill: #000; font-size: 13px; } text.tinted, rect, .band { fill: currentColor; } .band { opacity: .15; }
.grid { stroke: #dfe3e8; } .axis { stroke: #000; } .null { stroke: #444; stroke-dasharray: 4 3; }
.line, .mark, .bin { stroke: currentColor; } .line { fill: none; stroke-width: 2; } .bin { fill-opacity: .35; }
""" + " ".join(f".{css} {{ color: {value}; }}" for css, value in COLORS.items())
# Sizes in pixels.
MARGIN = 10
LINE = 16
CHARACTER = 6
NOT_XML = re.compile(r"[\x00-\x08\x0b-\x1f\ufffe\uffff]")


def export(result: Json, folder: Path) -> list[Path]:
    """Writes the files into ``folder``, and returns their paths. Raises CliError."""
    return write_files(dict(_files(result)), folder)


def write_files(contents: dict[str, bytes], folder: Path) -> list[Path]:
    """Writes each content under its name, and returns the paths. Raises CliError."""
    files = {folder / name: content for name, content in contents.items()}
    try:
        folder.mkdir(parents=True, exist_ok=True)
        for path, content in files.items():
            path.write_bytes(content)
    except OSError as error:
        raise CliError(f"--export {folder}: cannot be written ({error.strerror}); specify a folder") from None
    return list(files)


def _files(result: Json) -> Iterator[tuple[str, bytes]]:
    result = upgrade_result(result)
    wording = Wording(result)
    notes = [f"These notes belong to the tables and figures in this folder. {wording.rules()}"]
    for number, step in enumerate(result["steps"], 1):
        notes += ["", "", wording.heading(number, step), wording.basis(step)]
        for name, part in _name_exhibits(number, [] if "failed" in step else exhibits(wording, step)).items():
            if isinstance(part, ReportTable):
                table = part.for_export or part
                yield f"{name}.csv", encode_csv(table)
                notes += ["", f"{name}.csv: {table.title}", *table.notes]
            else:
                yield f"{name}.svg", encode_svg(part)
                notes += ["", f"{name}.svg: {part.title}", _caption(part)]
    yield "notes.txt", "".join(f"{NOT_XML.sub(' ', line)}\n" for line in notes).encode()


def _name_exhibits(step: int, parts: Sequence[ReportTable | ReportFigure]) -> dict[str, ReportTable | ReportFigure]:
    """Names each file by its step, its position in the report and its title.

    A figure that the report leaves out has its position among all parts. It changes no other name, and takes none.
    """

    def name(position: int, title: str) -> str:
        return "-".join([str(step), str(position), *re.findall(r"\w+", title.partition(":")[0].lower()[:50])])

    named = {name(position, part.title): part for position, part in enumerate(filter(is_in_report, parts), 1)}
    for position, part in enumerate(parts, 1):
        if not is_in_report(part):
            named.setdefault(name(position, part.title), part)
    return named


def _caption(figure: ReportFigure) -> str:
    return " ".join(filter(None, [*figure.context, figure.note]))


def encode_csv(table: ReportTable) -> bytes:
    file = io.StringIO()
    writer = csv.writer(file, quoting=csv.QUOTE_ALL)
    for index, row in enumerate([table.head, *table.rows]):
        max_errors = [column[index] for column in table.max_errors]
        writer.writerow(map(_escape_formula, [*row, *max_errors]))
    return file.getvalue().encode("utf-8-sig")  # Excel needs the mark to recognize UTF-8


def _escape_formula(cell: str) -> str:
    """Returns the cell in a form that no spreadsheet takes for a formula. Negative numbers stay numbers."""
    start = cell.lstrip()
    if not start.startswith(("=", "+", "-", "@")) or re.fullmatch(rf"{ABSENT}|-[\d.,]+(e[-+]\d+)?", start):
        return cell
    if re.match(r"-\d", start):  # an estimate with its interval
        return re.sub(r"(?<!\w)-(?=\d)", "\N{MINUS SIGN}", cell)
    return f"'{cell}"


def encode_svg(figure: ReportFigure) -> bytes:
    """Puts the title, if there is one, and the legend above the drawing, and the caption below it."""
    body = [f'<text class="ink" y="12">{html.escape(figure.title)}</text>'] if figure.title else []
    x = figure.width
    y = LINE if figure.title else 0
    for name, css in figure.legend:
        length = 30 + (CHARACTER + 1) * len(name)  # a name can have many capitals
        if x + length > figure.width:
            x = 0
            y += LINE
        body += [box(x=x, y=y - 9, width=10, height=10, css=css, tip=name), text(x + 14, y, name, "start")]
        x += length
    body.append(f'<g transform="translate(0 {y + MARGIN})">{"".join(figure.body)}</g>')
    y += MARGIN + figure.height
    for sentence in textwrap.wrap(_caption(figure), figure.width // CHARACTER):
        y += LINE
        body.append(f'<text y="{y}">{html.escape(sentence)}</text>')
    width = figure.width + 2 * MARGIN
    height = y + 2 * MARGIN
    size = f'width="{width}" height="{height}" viewBox="{-MARGIN} {-MARGIN} {width} {height}"'
    return NOT_XML.sub(
        " ", f'<svg xmlns="http://www.w3.org/2000/svg" {size}><style>{STYLE}</style>{"".join(body)}</svg>\n'
    ).encode()
