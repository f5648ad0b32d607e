"""Draws forest plots of published values: by silo, with their heterogeneity, and by subgroup."""

import math
from collections.abc import Collection, Iterator, Sequence

import numpy as np

from umbel.report.charts import nice_ticks
from umbel.report.forest import WIDTH, Axis, Row, draw_forest
from umbel.report.heterogeneity import measure_heterogeneity
from umbel.report.records import Record
from umbel.report.validation.estimates import (
    TITLES,
    VALUE,
    Estimate,
    format_count,
    get_overall,
    list_estimates,
    list_partial,
    list_silo_estimates,
)
from umbel.report.validation.plot import Figure
from umbel.sdk.metric_kinds import calibration
from umbel.sdk.metric_kinds.intervals import Z

DIFFERENCE = ":difference"  # the end of such a kind's name
WHY_OMITTED = (
    "A value is withheld if its examples, or those of one class, are fewer than spec.privacy.minExamples. A rare class "
    "also withholds the value of the smallest other silo, because it could otherwise be found by subtraction."
)
SILO_EXAMPLES = "The numbers of examples include any that have no value for this metric."
SUBGROUP_EXAMPLES = "A subgroup counts its examples with a value for this metric, and the last row counts all examples."
HIDDEN_EXAMPLES = "Some examples have no value for this metric, so the subgroups' counts are hidden."
WHY_NO_CALIBRATION = (
    "A silo has this statistic if its AUC is published and covers all of its examples, and the statistic is defined."
)
# Where each statistic of a perfectly calibrated model lies.
IDEAL = {calibration.SLOPE: 1.0, calibration.INTERCEPT: 0.0, calibration.OBSERVED_EXPECTED: 1.0}


def draw_forests(record: Record) -> Iterator[Figure]:
    estimates = list_estimates(record)
    partial = list_partial(record)
    for overall in (estimate for estimate in estimates if estimate.statistic == VALUE and not estimate.subgroup):
        name = overall.metric
        if rows := [row for row in estimates if (row.metric, row.statistic) == (name, VALUE) and row.subgroup]:
            note = HIDDEN_EXAMPLES if name in partial else SUBGROUP_EXAMPLES
            rounded = [row.subgroup for row in (*rows, overall) if name in partial]
            yield _draw(rows, overall, by="subgroup", notes=[note], rounded=rounded)
    # The results of a job's only silo stand for the pooled ones, and need no second row.
    is_pooled = get_overall(record) is record.external
    pooled = {(row.metric, row.statistic): row for row in estimates if is_pooled and not row.subgroup}
    by_statistic: dict[tuple[str, str], list[Estimate]] = {}
    for row in list_silo_estimates(record):
        by_statistic.setdefault((row.metric, row.statistic), []).append(row)
    for (name, statistic), rows in by_statistic.items():
        if len(rows) > 1 or statistic != VALUE:
            yield _draw_by_silo(record, rows, pooled.get((name, statistic)))


def _draw_by_silo(record: Record, rows: Sequence[Estimate], overall: Estimate | None) -> Figure:
    name, statistic = rows[0].metric, rows[0].statistic
    silos = record.test_silos
    listed = max(len(silos), record.external.silos + record.external.missing if record.external else 0)
    notes = [f"The plot shows all {listed} test silos." if listed > 1 else "The job has one test silo."]
    if len(rows) < listed:
        notes = [f"The plot omits {listed - len(rows)} of {listed} test silos, which have no published value."]
        notes.append(WHY_OMITTED if statistic == VALUE else WHY_NO_CALIBRATION)
    if statistic == VALUE:
        notes.append(SILO_EXAMPLES)
        all_results = {"": record.external, **silos}
        rounded = [label for label, results in all_results.items() if results and name in results.partial]
        is_difference = any(own and own.kinds.get(name, "").endswith(DIFFERENCE) for own in all_results.values())
        reference = 0.0 if is_difference else None
    else:
        rounded = []
        reference = IDEAL.get(statistic)
        if reference is not None:
            notes.append(f"Perfect calibration is at {reference:g}.")
    notes += _describe_heterogeneity(rows)
    return _draw(rows, overall, by="silo", notes=notes, rounded=rounded, reference=reference)


def _standard_error(row: Estimate) -> float:
    """Derives the error from the published interval, or returns 0 without one."""
    if row.low is None or row.high is None:
        return 0.0
    is_cut_off = row.high == 1 or row.low in (-1, 0)
    return (max(row.value - row.low, row.high - row.value) if is_cut_off else (row.high - row.low) / 2) / Z


def _describe_heterogeneity(rows: Sequence[Estimate]) -> Iterator[str]:
    scale = ""
    if rows[0].statistic == calibration.OBSERVED_EXPECTED:  # its intervals are symmetric on that scale
        scale = " on the log scale"
        rows = [
            row._replace(value=math.log(row.value), low=math.log(row.low), high=math.log(row.high))
            for row in rows
            if row.low and row.high
        ]
    used = [row for row in rows if _standard_error(row) > 0]
    if len(used) > 1:
        errors = np.array([_standard_error(row) for row in used])
        heterogeneity = measure_heterogeneity(np.array([row.value for row in used]), errors**2)
        yield (
            f"Heterogeneity{scale}, from the {len(used)} published intervals: Q = {heterogeneity.q:.1f}, "
            f"{len(used) - 1} df, I² = {heterogeneity.i_squared:.0%}, tau² = {heterogeneity.tau_squared:.2g}."
        )


def _draw(
    parts: Sequence[Estimate],
    overall: Estimate | None,
    *,
    by: str,
    notes: Sequence[str],
    rounded: Collection[str],
    reference: float | None = None,
) -> Figure:
    """Draws one statistic of one metric. Each part has its label in ``subgroup``.

    Args:
        rounded: The labels of the rows that are partial.
        reference: A value that the axis has to include, and that gets a line.
    """
    rows = [*parts, overall] if overall else parts
    metric, statistic = parts[0].metric, parts[0].statistic
    title = metric if statistic == VALUE else f"{metric}: {TITLES[statistic]}"
    ends = [end for row in rows for end in (row.value, row.low, row.high) if end is not None]
    if reference is not None:
        ends.append(reference)
    ticks = nice_ticks(min(ends), max(ends))
    marked = reference or 0
    axis = Axis(
        left=ticks[0],
        right=ticks[-1],
        ticks=[(tick, f"{tick:.4g}") for tick in ticks],
        reference=marked if ticks[0] <= marked <= ticks[-1] else None,
        title=title,
    )
    lines = [
        Row(
            label=row.subgroup or "all",
            cells=(row.format(is_partial=row.subgroup in rounded), format_count(row.examples)),
            value=row.value,
            low=row.low,
            high=row.high,
            mark="diamond" if row is overall else "square",
        )
        for row in rows
    ]
    has_intervals = any(row.low is not None for row in rows)
    plot = draw_forest(lines, axis, ("", "value (95% CI)" if has_intervals else "value", "examples"))
    points = ((row.subgroup, row.examples, row.value, row.low, row.high) for row in rows)
    shown = "Values with 95% intervals." if has_intervals else "Values without intervals."
    if overall:
        shown += " The diamond is the overall value."
    return Figure(
        name=f"forest-{by if statistic == VALUE else statistic}-{metric}",
        title=f"{title} by {by}",
        caption=" ".join([shown, *notes]),
        width=WIDTH,
        height=plot.height,
        elements=plot.elements,
        points=[(by, "examples", "value", "low", "high"), *points],
    )
