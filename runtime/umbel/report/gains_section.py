"""The report's section about the gains of ``spec.results.compareWith``."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from umbel.report import forest_plot
from umbel.report.by_silo import find_last_by_silo
from umbel.report.gains import TITLE, describe_gains, explain_gains, gains_in, tabulate_gains
from umbel.report.parts import figure, one_line, section, table
from umbel.report.records import Record


def gains_section(model_record: Mapping[str, Any] | None, records: Sequence[Record]) -> Iterator[str]:
    gains = gains_in(model_record)
    if not gains:
        return
    figures = [one_line(f"{sentence}.") for sentence in describe_gains(gains)]
    height, elements = forest_plot.draw_gains(gains, find_last_by_silo(records))
    if elements:
        titles, *rows = tabulate_gains(gains)
        svg = f'<svg viewBox="0 0 {forest_plot.WIDTH} {height}" role="img">{"".join(elements)}</svg>'
        figures.append(figure(forest_plot.CAPTION, svg, (), wide=True))
        figures.append(f'<figure class="wide">{table(titles, rows)}</figure>')
    yield section(TITLE, " ".join(explain_gains(gains, model_record)) if elements else "", figures)
