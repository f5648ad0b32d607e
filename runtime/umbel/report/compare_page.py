"""Makes the page of a comparison: a table, and charts of each metric against rounds and costs."""

import html
import statistics
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from urllib.parse import quote

from umbel.aggregation.gains import Gain
from umbel.report import charts as report_charts
from umbel.report.charts import Series
from umbel.report.comparison import (
    ComparisonColumn,
    Target,
    Variant,
    caveats,
    comparable,
    costs,
    curve,
    failures,
    gain_notes,
    local_note,
    metric_names,
    site_table,
    spent,
    table,
    warnings,
)
from umbel.report.parts import AGGREGATES_ONLY, figure, flat_curve, header, one_line, page, section
from umbel.report.parts import table as html_table

MOST_VARIANTS = 7  # colours of lines that can be told apart; more variants get more charts
TITLE = "Comparison"
PAGE = "comparison.html"
TABLES = "tables.json"
BY_SITE = "This report contains the results of individual, named silos."
SEEDS_NOTE = "Mean ± standard deviation over the seeds. Metrics refer to the final models."
SITES_NOTE = "Each final model, evaluated on each silo's held-out data. Use this table to assess local training."


@dataclass(frozen=True)
class ComparisonTables:
    """The results on the page, which a comparison's folder keeps as JSON for `umbel report --export`.

    Attributes:
        jobs: The table of jobs: the column titles, and then the rows.
        notes: Notes on the table of jobs.
        sites: The table of sites, in the same form as ``jobs``.
        gains: The gains over the local baseline, by seed.
    """

    jobs: Sequence[Sequence[str]]
    notes: Sequence[str]
    sites: Sequence[Sequence[str]]
    gains: Mapping[str, Sequence[Gain]]

    @classmethod
    def of(cls, variants: Sequence[Variant], target: Target | None, wanted: int) -> ComparisonTables:
        runs = [run for variant in variants for run in variant.runs]
        titles, rows = table(variants, target)
        site_titles, site_rows = site_table(variants)
        unfinished = [f"Only {len(runs)} of {wanted} simulations have finished."] if len(runs) < wanted else []
        remarks = [*local_note(variants), *caveats(variants), *failures(variants), *warnings(variants)]
        gains = {str(run.seed): run.gains for run in runs if run.gains}
        sites = [site_titles, *site_rows] if site_rows else []
        return cls([titles, *rows], [SEEDS_NOTE, *unfinished, *remarks], sites, gains)


def render(variants: Sequence[Variant], target: Target | None, wanted: int) -> str:
    """Returns the page. ``wanted`` is the number of runs that the complete comparison has."""
    ended = sum(len(variant.runs) for variant in variants)
    failed = failures(variants)
    state, kind = ("Complete", "good") if ended == wanted else (f"{ended} of {wanted} runs", "open")
    if failed:
        state = f"{len(failed)} of {ended} runs Failed"
        kind = "bad"
    warned = [f'<p class="bad">Warning: {html.escape(line)}.</p>' for line in warnings(variants)]
    sections = [_result(variants, target), *warned, *_sites(variants), *_curves(variants), _runs(variants)]
    footer = BY_SITE if site_table(variants)[1] else AGGREGATES_ONLY
    return page(TITLE, header(TITLE, state, kind, "; ".join(failed)), sections, footer)


def _result(variants: Sequence[Variant], target: Target | None) -> str:
    return section(
        "Result",
        " ".join([SEEDS_NOTE, *local_note(variants), *caveats(variants)]),
        [f'<figure class="wide">{html_table(*table(variants, target))}</figure>', *map(one_line, gain_notes(variants))],
    )


def _sites(variants: Sequence[Variant]) -> Iterator[str]:
    titles, rows = site_table(variants)
    if rows:
        yield section("Models at each site", SITES_NOTE, [f'<figure class="wide">{html_table(titles, rows)}</figure>'])


def _curves(variants: Sequence[Variant]) -> Iterator[str]:
    variants = [comparable(variant) for variant in variants]
    flat = {metric: _flat(variants, metric) for metric in metric_names(variants)}
    figures = [
        shown
        for metric, line in flat.items()
        if not line
        for cost in (None, *costs())
        for start in range(0, len(variants), MOST_VARIANTS)
        if (shown := _figure(variants[start : start + MOST_VARIANTS], metric, cost))
    ]
    figures += [line for line in flat.values() if line]
    if figures:
        note = "Means over the seeds. The bands show the minimum and the maximum."
        yield section("Learning curves", note, figures)


def _flat(variants: Sequence[Variant], metric: str) -> str:
    series = [_series(variant, "", metric, None) for variant in variants]
    return flat_curve(metric, [s for s in series if s.points])


def _figure(variants: Sequence[Variant], metric: str, cost: ComparisonColumn | None) -> str:
    """Draws a metric against a cost, or against the rounds. Returns "" if there is nothing to show."""
    series = [_series(variant, f"c-variant-{n}", metric, cost) for n, variant in enumerate(variants, 1)]
    series = [s for s in series if s.points and (cost is None or s.points[-1][0] > 0)]
    if not series:
        return ""
    chart = report_charts.lines(series, cost.unit if cost else None)
    return figure(f"{metric} by {cost.title if cost else 'round'}", chart, [(s.name, s.css) for s in series])


def _series(variant: Variant, css: str, metric: str, cost: ComparisonColumn | None) -> Series:
    places = spent(variant.runs, cost) if cost else {}
    values = [(places.get(round, round), of) for round, of in curve(variant.runs, metric)]
    means = [(x, statistics.fmean(of)) for x, of in values]
    band = [(x, min(of), max(of)) for x, of in values] if len(variant.runs) > 1 else []
    return Series(variant.name, css, means, band)


def _runs(variants: Sequence[Variant]) -> str:
    rows = []
    for variant in variants:
        links = (f'<a href="{html.escape(quote(run.report))}">seed {run.seed}</a>' for run in variant.runs)
        rows.append(f"<dt>{html.escape(variant.name)}</dt><dd>{', '.join(links) or 'none yet'}</dd>")
    return f'<section><h2>Individual run reports</h2><dl class="settings">{"".join(rows)}</dl></section>'
