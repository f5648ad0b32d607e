"""The parts of which HTML reports consist. A page contains its styles and charts, and loads nothing else."""

import html
import math
from collections.abc import Iterable, Sequence

from umbel.report.charts import Series, number
from umbel.report.style import STYLE

AGGREGATES_ONLY = "This report contains only released aggregates, and no values from individual silos."


def page(title: str, header: str, sections: Iterable[str], footer: str = AGGREGATES_ONLY) -> str:
    """Returns a complete HTML page. ``header`` and ``sections`` must already be HTML."""
    return (
        f'<!doctype html>\n<html lang="en">\n<head>\n<meta charset="utf-8">\n'
        f'<meta name="viewport" content="width=device-width, initial-scale=1">\n'
        f'<meta name="color-scheme" content="light dark">\n<title>{html.escape(title)} · Umbel</title>\n'
        f"<style>\n{STYLE}</style>\n</head>\n<body>\n<main>\n{header}\n"
        + "\n".join(sections)
        + f"\n<footer>{html.escape(footer)}</footer>\n"
        "</main>\n</body>\n</html>\n"
    )


def header(title: str, state: str, kind: str, reason: str = "") -> str:
    """Returns the HTML header of a page.

    Args:
        kind: "good", "bad" or "open", which sets the colour of the state.
    """
    note = f'<p class="reason">{html.escape(reason)}</p>' if reason else ""
    return f'<header><h1>{html.escape(title)}</h1><span class="state {kind}">{html.escape(state)}</span>{note}</header>'


def section(title: str, note: str, figures: Sequence[str]) -> str:
    lead = f'<p class="note">{html.escape(note)}</p>' if note else ""
    return f'<section><h2>{html.escape(title)}</h2>{lead}<div class="figures">{"".join(figures)}</div></section>'


def figure(title: str, svg: str, legend: Sequence[tuple[str, str]], *, wide: bool = False) -> str:
    keys = "".join(f'<span><i class="{css}"></i>{html.escape(name)}</span>' for name, css in legend)
    width = ' class="wide"' if wide else ""
    return (
        f'<figure{width}><figcaption>{html.escape(title)}<span class="legend">{keys}</span></figcaption>{svg}</figure>'
    )


def one_line(text: str) -> str:
    """Takes the place of a chart or a table whose rows are all equal."""
    return f'<figure class="wide same">{html.escape(text)}</figure>'


def flat_curve(metric: str, series: Sequence[Series], verdict: str = "was constant") -> str:
    """Returns `one_line` for a learning curve in which each series has only one value, and otherwise nothing."""
    described = []
    for curve in series:
        values = {y for _, y in curve.points} | {y for _, *ends in curve.band for y in ends}
        if not math.isclose(min(values), max(values)):  # a mean's last bits depend on the order of its terms
            return ""
        described.append(f"{number(min(values))} ({curve.name})")
    return one_line(f"{metric} {verdict}: {', '.join(described)}.") if described else ""


def table(titles: Iterable[str], rows: Iterable[Iterable[str]]) -> str:
    head = "".join(f"<th>{html.escape(title)}</th>" for title in titles)
    body = "".join("<tr>" + "".join(f"<td>{html.escape(cell)}</td>" for cell in row) + "</tr>" for row in rows)
    return f'<div class="scroll"><table><thead><tr>{head}</tr></thead><tbody>{body}</tbody></table></div>'
