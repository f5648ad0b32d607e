"""The report's sections on the results of test silos."""

import html
from collections.abc import Iterator, Sequence

from umbel.report.metric_notes import label_metrics, list_caveats
from umbel.report.parts import figure, section, table
from umbel.report.pooled import draw_confusion
from umbel.report.records import Record
from umbel.report.validation import estimates
from umbel.report.validation.curves import ScoreGroups, draw_curves, list_score_groups
from umbel.report.validation.forests import draw_forests
from umbel.report.validation.methods import write_methods
from umbel.report.validation.plot import WIDTH, Figure


def validation_sections(record: Record, title: str, *, has_masks: bool) -> Iterator[str]:
    """Yields the estimates, figures and methods of one evaluation, if its test silos have published anything."""
    if record.external is None:
        return
    groups = list_score_groups(record.external)
    figures = [*_tabulate(record), *map(_embed, draw_curves(groups)), *map(_embed, draw_forests(record))]
    matrices: dict[str, list[str]] = {}  # metrics of the same predictions share one
    for name, details in record.external.pooled.items():
        if "matrix" in details:
            matrices.setdefault(repr(details["matrix"]), []).append(name)
    for names in matrices.values():
        figures += draw_confusion(", ".join(names), record.external.pooled[names[0]])
    notes = " ".join(f"Note that {text}." for text in (*list_caveats(record), *estimates.explain_gaps(record)))
    if figures or notes:
        yield section(title, notes, figures)
        yield from (_tabulate_thresholds(metric) for metric in groups if metric.thresholds())
        methods = html.escape(write_methods(record, has_masks=has_masks))
        yield f"<details><summary>Methods</summary><p>{methods}</p></details>"


def _tabulate(record: Record) -> Iterator[str]:
    header, *rows = estimates.tabulate_estimates(record, {estimates.VALUE: "value (95% CI)"})
    labels = label_metrics([record])
    if rows:
        labeled = table([*header, ""], ([*row, labels.get(row[0], "")] for row in rows))
        yield figure("Estimates", labeled, [], wide=True)
    header, *rows = estimates.tabulate_estimates(record, estimates.TITLES)
    if rows:
        yield figure("Calibration statistics, with 95% intervals", table(header, rows), [], wide=True)


def _embed(drawn: Figure) -> str:
    size = f'viewBox="0 0 {drawn.width} {drawn.height}" style="max-width: {drawn.width}px"'
    svg = f'<svg {size} role="img" aria-label="{html.escape(drawn.title)}">{"".join(drawn.elements)}</svg>'
    return figure(drawn.title, f'{svg}<p class="note">{html.escape(drawn.caption)}</p>', [], wide=drawn.width > WIDTH)


def _tabulate_thresholds(groups: ScoreGroups) -> str:
    rows: Sequence[Sequence[str]] = [
        [f"{cut.cutoff:g}", *(f"{rate:.3f} ({low:.3f} to {high:.3f})" for rate, low, high in cut.rates())]
        for cut in groups.thresholds()
    ]
    rates = table(["risk of at least", "sensitivity", "specificity", "PPV", "NPV"], rows)
    return f"<details><summary>Thresholds: {html.escape(groups.name)}</summary>{rates}</details>"
