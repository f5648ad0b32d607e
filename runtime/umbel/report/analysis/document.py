"""The result as one HTML page, for the screen and for print."""

from __future__ import annotations

import html

from umbel.report import parts
from umbel.report.analysis import figures
from umbel.report.analysis.console import TABLES
from umbel.report.analysis.modelled import HAZARD_RATIO, RATIOS
from umbel.report.analysis.wording import HIDDEN, Json, ReportTable, Wording

STYLE = """<style>
section + .note { margin-top: 10px; }
.figures { grid-template-columns: repeat(auto-fill, minmax(min(100%, 440px), 1fr)); }
table { width: auto; min-width: min(100%, 480px); } td { padding-left: 32px; }
figure .note { margin: 8px 0; }
tbody th { color: var(--ink); border-top: 1px solid var(--rule); }
tr.inner > * { border-top: 0; padding-top: 0; } tr.inner th { padding-left: 26px; font-weight: 400; }
svg text.ink { fill: var(--ink); font-size: 13px; } svg text.tinted { fill: currentColor; }
.bin { fill-opacity: .35; stroke: currentColor; } .bin.open-ended { fill-opacity: .12; stroke-dasharray: 3 3; }
.null { stroke: var(--soft); stroke-dasharray: 4 3; }
@media print {
  body { background: none; print-color-adjust: exact; } main { padding: 0; }
  figure, tr { break-inside: avoid; } h2, h2 + .note { break-after: avoid; }
  .figures { grid-template-columns: 1fr 1fr; } figure.wide svg { min-width: 0; }
}
</style>"""


def page(name: str, result: Json) -> str:
    """Returns the report as HTML. ``name`` is the job's name."""
    words = Wording(result)
    lead = f"{words.extent()} result.json has every number at full precision."
    state = ("Incomplete", "open") if any("failed" in step for step in result["steps"]) else ("Complete", "good")
    footer = (
        f"Counts below {words.least} are suppressed. A group, a level or a filter can still cover the rows of a single "
        "silo, so check that before you share this report."
    )
    sections = [_section(words, number, step) for number, step in enumerate(result["steps"], 1)]
    return parts.page(name, STYLE + parts.header(name, *state, lead), sections, footer)


def _section(words: Wording, number: int, step: Json) -> str:
    if "failed" in step:
        return parts.section(words.heading(number, step), words.basis(step), [])
    tables, note = [_table(table) for table in TABLES[step["step"]](words, step)], ""
    if step["step"] == "describe":
        drawn = list(figures.histograms(words, step))
        shown = tables + drawn
        note = bool(drawn) * (
            f"Bins with fewer than {words.least} rows are merged with their neighbours. A dashed bar has an open end, "
            f"and its width is arbitrary. If a column has fewer than {words.least} missing values, they count in "
            f"the last bar. {HIDDEN} marks a suppressed bin."
        )
    elif step["step"] == "glm":
        shown = [*tables, *figures.forest(words, step, RATIOS.get(step["family"]))]
    elif step["step"] == "survival":
        shown = [tables[0], *figures.curves(words, step), *tables[1:]]
        shown += figures.forest(words, step["cox"], HAZARD_RATIO) if step["cox"] else ()
    else:
        shown = [tables[0], figures.importances(words, step), figures.learning_curve(step)]
    return parts.section(words.heading(number, step), words.basis(step), shown) + _note(note)


def _note(text: str) -> str:
    return f'<p class="note">{html.escape(text)}</p>' if text else ""


def _table(table: ReportTable) -> str:
    head = "".join(f'<th scope="col">{html.escape(heading)}</th>' for heading in table.head)
    body = "".join(
        f'<tr class="{"inner" * first.startswith(" ")}"><th scope="row">{html.escape(first)}</th>'
        + "".join(f"<td>{html.escape(cell)}</td>" for cell in rest)
        + "</tr>"
        for first, *rest in table.rows
    )
    markup = f'<div class="scroll"><table><thead><tr>{head}</tr></thead><tbody>{body}</tbody></table></div>'
    return parts.figure(table.title, markup + _note(" ".join(table.notes)), [], wide=True)
