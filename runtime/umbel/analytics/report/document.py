"""The result as one HTML page, for the screen and for print."""

import html
import re
from collections.abc import Sequence
from dataclasses import replace

from umbel.analytics.report import by_silo, figures, survival_figure
from umbel.analytics.report.console import TABLES
from umbel.analytics.report.drawing import ReportFigure
from umbel.analytics.report.model_tables import RATIOS
from umbel.analytics.report.survival_tables import COX, HAZARD_RATIO
from umbel.analytics.report.upgrade import upgrade_result
from umbel.analytics.report.wording import Json, ReportTable, Wording
from umbel.report import parts
from umbel.report.charts import WIDTH
from umbel.report.silos import silos_section
from umbel.status.silos import SiloRow

STYLE = """<style>
section + .note { margin-top: 10px; }
.figures { grid-template-columns: repeat(auto-fill, minmax(min(100%, 440px), 1fr)); }
table { width: auto; min-width: min(100%, 480px); } td { padding-left: 18px; }
figure .note { margin: 8px 0; }
tbody th { color: var(--ink); border-top: 1px solid var(--rule); }
tr.inner > * { border-top: 0; padding-top: 0; } tr.inner th { padding-left: 26px; font-weight: 400; }
tr.inner td { white-space: normal; }
svg text.tinted { fill: currentColor; }
@media print {
  body { background: none; print-color-adjust: exact; } main { padding: 0; }
  figure, tr { break-inside: avoid; } h2, h2 + .note { break-after: avoid; }
  .figures { grid-template-columns: 1fr 1fr; } figure.wide svg { min-width: 0; }
}
</style>"""


def page(name: str, result: Json, silos: Sequence[SiloRow] = ()) -> str:
    """Returns the report as HTML. ``name`` is the job's name."""
    result = upgrade_result(result)
    wording = Wording(result)
    rules = wording.rules() + ("" if wording.is_rounded else " result.json has every number at full precision.")
    state = ("Incomplete", "open") if any("failed" in step for step in result["steps"]) else ("Complete", "good")
    footer = "A group, a level or a filter can still cover the rows of a single silo. Check that before sharing."
    sections = [step_section(wording, number, step) for number, step in enumerate(result["steps"], 1)]
    sections += [*silos_section(silos), parts.section("About these numbers", rules, figures=[])]
    return parts.page(name, STYLE + parts.header(name, *state, wording.extent()), sections, footer)


def step_section(wording: Wording, number: int, step: Json) -> str:
    if "failed" in step:
        return parts.section(wording.heading(number, step), note="", figures=[]) + _render_note(wording.basis(step))
    shown = [part for part in _pooled_exhibits(wording, step) if is_in_report(part)]
    has_histograms = step["step"] == "describe" and isinstance(shown[-1], ReportFigure)
    note = figures.about_bins(wording) if has_histograms else ""
    section = parts.section(wording.heading(number, step), wording.basis(step), _render_parts(shown)) + _render_note(
        note
    )
    silo_markup = _render_parts(_silo_exhibits(wording, step))
    if silo_markup:
        section += parts.section(f"{wording.heading(number, step)}, by silo", note="", figures=silo_markup)
    return section


def _render_parts(shown: Sequence[ReportTable | ReportFigure]) -> list[str]:
    return [_render_table(part) if isinstance(part, ReportTable) else _render_figure(part) for part in shown]


def is_in_report(part: ReportTable | ReportFigure) -> bool:
    return isinstance(part, ReportTable) or not part.is_only_exported


def exhibits(wording: Wording, step: Json) -> list[ReportTable | ReportFigure]:
    """Returns the tables and figures of a step that has not failed, in the report's order."""
    return [*_pooled_exhibits(wording, step), *_silo_exhibits(wording, step)]


def _silo_exhibits(wording: Wording, step: Json) -> list[ReportTable | ReportFigure]:
    return [*by_silo.tables(wording, step), *by_silo.forests(wording, step)]


def _pooled_exhibits(wording: Wording, step: Json) -> list[ReportTable | ReportFigure]:
    tables = list(TABLES[step["step"]](wording, step))
    if step["step"] == "describe":
        return [*tables, *figures.histograms(wording, step)]
    if step["step"] == "glm":
        return [*tables, *figures.forest(wording, step, RATIOS.get(step["family"]), tables[0])]
    if step["step"] == "survival":
        first = replace(tables[0], notes=[*tables[0].notes, *survival_figure.missing_curves(wording, step)])
        models = [table for table in tables if table.title.startswith(COX)]
        forest = figures.forest(wording, step["cox"], HAZARD_RATIO, models[0]) if models else ()
        return [first, *survival_figure.curves(wording, step), *tables[1:], *forest]
    return [tables[0], figures.importances(wording, step), figures.learning_curve(step)]


def _render_figure(figure: ReportFigure) -> str:
    size = f'viewBox="0 0 {figure.width} {figure.height}" style="max-width: {figure.width}px"'
    svg = f'<svg {size} role="img" aria-label="{html.escape(figure.title)}">{"".join(figure.body)}</svg>'
    return parts.figure(figure.title, svg + _render_note(figure.note), figure.legend, wide=figure.width > WIDTH)


def _render_note(text: str) -> str:
    markup = re.sub(r"`([^`]+)`", r"<code>\1</code>", html.escape(text))
    return f'<p class="note">{markup}</p>' if text else ""


def _render_table(table: ReportTable) -> str:
    head = "".join(f'<th scope="col">{html.escape(heading)}</th>' for heading in table.head)
    body = "".join(
        f'<tr class="{"inner" if first.startswith(" ") else ""}"><th scope="row">{html.escape(first)}</th>'
        + "".join(f"<td>{html.escape(cell)}</td>" for cell in rest)
        + "</tr>"
        for first, *rest in table.rows
    )
    markup = f'<div class="scroll"><table><thead><tr>{head}</tr></thead><tbody>{body}</tbody></table></div>'
    return parts.figure(table.title, markup + _render_note(" ".join(table.notes)), legend=[], wide=True)
