"""Draws forest plots of published values: by silo, with their heterogeneity, and by subgroup."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import numpy as np

from umbel.report.charts import nice_ticks
from umbel.report.heterogeneity import measure_heterogeneity
from umbel.report.records import Record
from umbel.report.svg import box, color, line, text
from umbel.report.validation.estimates import VALUE, Estimate, list_estimates
from umbel.report.validation.plot import Figure, PlotAxis
from umbel.sdk.metric_kinds.intervals import Z

# Sizes and positions in pixels.
WIDTH = 860
LEFT = 290
RIGHT = 580
LINE = 24

DIFFERENCES = ("stratified_auc:difference", "concordance:difference")
WHY_OMITTED = (
    "A value is withheld if its examples, or those of one class, are fewer than spec.privacy.minExamples. A rare class "
    "also withholds the value of the smallest other silo, because it could otherwise be found by subtraction."
)
SILO_EXAMPLES = "The numbers of examples include any that have no value for this metric."
SUBGROUP_EXAMPLES = "A subgroup counts its examples with a value for this metric, and the last row counts all examples."


def draw_forests(record: Record) -> Iterator[Figure]:
    values = [estimate for estimate in list_estimates(record) if estimate.statistic == VALUE]
    overall = {estimate.metric: estimate for estimate in values if not estimate.subgroup}
    for name in overall:
        if rows := [estimate for estimate in values if estimate.metric == name and estimate.subgroup]:
            yield _draw(rows, overall[name], by="subgroup", notes=[SUBGROUP_EXAMPLES])
    silos = {silo: own for silo, own in record.by_silo.items() if own.role == "Evaluate"}
    kinds = record.external.kinds if record.external else {}
    listed = len(silos) + (record.external.missing if record.external else 0)
    for name in sorted({name for own in silos.values() for name in own.metrics}):
        rows = [
            Estimate(name, VALUE, silo, own.examples, own.metrics[name], *own.intervals.get(name, ()))
            for silo, own in silos.items()
            if name in own.metrics
        ]
        if len(rows) > 1:
            omitted = f"The plot omits {listed - len(rows)} of {listed} test silos, which have no published value."
            omitted += f" {WHY_OMITTED}"
            coverage = omitted if len(rows) < listed else f"The plot omits none of the {listed} test silos."
            notes = [coverage, SILO_EXAMPLES, *_describe_heterogeneity(rows)]
            yield _draw(rows, overall.get(name), by="silo", notes=notes, is_difference=kinds.get(name) in DIFFERENCES)


def _standard_error(row: Estimate) -> float:
    """Derives the error from the published interval, or returns 0 without one."""
    if row.low is None or row.high is None:
        return 0.0
    is_cut_off = row.high == 1 or row.low in (-1, 0)
    return (max(row.value - row.low, row.high - row.value) if is_cut_off else (row.high - row.low) / 2) / Z


def _describe_heterogeneity(rows: Sequence[Estimate]) -> Iterator[str]:
    used = [row for row in rows if _standard_error(row) > 0]
    if len(used) > 1:
        errors = np.array([_standard_error(row) for row in used])
        heterogeneity = measure_heterogeneity(np.array([row.value for row in used]), errors**2)
        yield (
            f"Heterogeneity, from the {len(used)} published intervals: Q = {heterogeneity.q:.1f}, {len(used) - 1} df, "
            f"I² = {heterogeneity.i_squared:.0%}, tau² = {heterogeneity.tau_squared:.2g}."
        )


def _draw(
    parts: Sequence[Estimate], overall: Estimate | None, *, by: str, notes: Sequence[str], is_difference: bool = False
) -> Figure:
    """Draws one metric. Each part has its label in ``subgroup``."""
    rows = [*parts, overall] if overall else parts
    metric = parts[0].metric
    ends = [end for row in rows for end in (row.value, row.low, row.high) if end is not None]
    if is_difference:
        ends.append(0)
    axis = PlotAxis(metric, nice_ticks(min(ends), max(ends)))
    bottom = LINE * (len(rows) + 1)

    def place(value: float) -> float:
        return LEFT + (RIGHT - LEFT) * axis.share(value)

    has_intervals = any(row.low is not None for row in rows)
    elements = [
        text(WIDTH - 80, 14, "value (95% CI)" if has_intervals else "value", "end"),
        text(WIDTH, 14, "examples", "end"),
    ]
    for tick in axis.ticks:
        elements += [line(place(tick), LINE, place(tick), bottom + 4), text(place(tick), bottom + 17, f"{tick:.4g}")]
    elements += [line(LEFT, bottom, RIGHT, bottom, "axis"), text((LEFT + RIGHT) / 2, bottom + 36, metric, css="ink")]
    if axis.ticks[0] <= 0 <= axis.ticks[-1]:
        elements.append(line(place(0), LINE, place(0), bottom, "axis"))
    for index, row in enumerate(rows):
        y = LINE * (index + 1.5)
        elements += [
            text(0, y + 4, row.subgroup or "all", "start", "ink"),
            text(WIDTH - 80, y + 4, row.format(), "end", "ink"),
            text(WIDTH, y + 4, f"{row.examples:,}", "end", "ink"),
        ]
        low, middle, high = (place(row.value if end is None else end) for end in (row.low, row.value, row.high))
        if row is overall:
            corners = f"{min(low, middle - 3):.1f},{y} {middle:.1f},{y - 7} {max(high, middle + 3):.1f},{y}"
            diamond = f'<polygon class="{color(1)}" fill="currentColor" points="{corners} {middle:.1f},{y + 7}"/>'
            elements += [line(middle, LINE, middle, bottom, "null"), diamond]
        else:
            elements.append(line(low, y, high, y, f"line {color(0)}"))
            elements.append(box(middle - 4, y - 4, width=8, height=8, css=color(0), tip=row.subgroup))
    points = ((row.subgroup, row.examples, row.value, row.low, row.high) for row in rows)
    shown = "Values with 95% intervals." if has_intervals else "Values without intervals."
    if overall:
        shown += " The diamond is the overall value."
    return Figure(
        name=f"forest-{by}-{metric}",
        title=f"{metric} by {by}",
        caption=" ".join([shown, *notes]),
        width=WIDTH,
        height=bottom + 44,
        elements=elements,
        points=[(by, "examples", "value", "low", "high"), *points],
    )
