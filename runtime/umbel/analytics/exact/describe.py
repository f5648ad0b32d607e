"""The server's side of an exact `describe`: it asks the questions, and suppresses what may not be published."""

import math
from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np

from umbel.analytics.basis import summarize_basis
from umbel.analytics.describe.comparison import compare_groups
from umbel.analytics.describe.distribution import Distribution
from umbel.analytics.describe.questions import AnswerLayout
from umbel.analytics.describe.statistics import (
    PERCENTS,
    Numbers,
    compute_correlations,
    compute_moments,
    empty_crosstab,
    find_distributions,
)
from umbel.analytics.exact.cross_tables import cross_table
from umbel.analytics.exact.linked_tables import LinkedTables
from umbel.analytics.suppression import Counts, Mask, masked, small, suppress_in_line
from umbel.manifest.fields.analysis import Analysis, Describe
from umbel.sdk.questions import ProgramContext, Silos


def describe(silos: Silos, ctx: ProgramContext, analysis: Analysis, index: int, step: Describe) -> dict[str, Any]:
    layout = AnswerLayout(analysis, step)
    least = ctx.min_examples
    found = silos.sum("describe_counts", step=index)
    result = summarize_basis(silos, ctx, index, found)
    if step.by:
        sizes = masked(found["sizes"], suppress_in_line(found["sizes"], least))
        groups = [{"level": level, "rows": rows} for level, rows in zip(layout.levels(step.by), sizes, strict=True)]
        result |= {"by": step.by, "groups": groups}
    percents = sorted({*PERCENTS, *step.percentiles})
    numbers = compute_moments(silos, ctx, layout, index, found) if layout.numbers else {}
    find_distributions(silos, layout, index, list(numbers.values()), percents)
    telling = [_hide_telling_means(column, least) for column in numbers.values()]
    tables = LinkedTables(least)
    result["columns"] = [
        _summarize_column(ctx, layout, tables, name=name, found=found, numbers=numbers.get(name), percents=percents)
        for name in analysis.described(step)
    ]
    for column in result["columns"] if step.by else ():
        column |= compare_groups(column, tests=bool(step.tests))
    result["crosstabs"] = [_crosstab(ctx, layout, tables, number, found) for number in range(len(step.crosstabs))]
    if step.correlations:
        centers = np.array([column.means[0] for column in numbers.values()])
        products = silos.sum("describe_products", step=index, centres=centers)
        values = compute_correlations(products, ctx.min_cohort, ctx.min_examples)
        # These correlations would give the other columns of the few rows.
        values[telling] = np.nan
        values[:, telling] = np.nan
        result["correlations"] = {"columns": layout.numbers, "values": values}
    return result


def _hide_telling_means(numbers: Numbers, least: int) -> bool:
    """Hides the means that reveal a few rows, and returns whether the mean of all rows is among them."""
    hidden = telling_means(numbers.distributions, numbers.means[0], numbers.deviations[0], least)
    if hidden[numbers.shown].any():  # the other groups and all rows must not add up to the hidden ones
        rows = np.array([group.rows for group in numbers.distributions[1:]])
        unpublished = ~np.isin(np.arange(1, len(hidden)), numbers.shown)
        hidden[1:] = suppress_in_line(rows, least, hidden[1:] | unpublished)
        numbers.shown = [at for at in numbers.shown if not hidden[at]]
    return bool(hidden[0])


def telling_means(distributions: Sequence[Distribution], mean: float, deviation: float, least: int) -> Mask:
    """Returns a mask of the means that would reveal a few rows.

    If a column has two values, its mean says how many rows have each. If all but a few rows share one value, the mean
    gives the sum of those few. Such a mean is suppressed like the count that follows from it.

    Args:
        distributions: The distribution of all rows, followed by each group's. The result has the same order.
        mean: The mean of all rows.
        deviation: The standard deviation of all rows.
    """
    rows = np.array([group.rows for group in distributions])
    apart = np.array([group.rows - group.between(*mode) if (mode := group.mode()) else 0 for group in distributions])
    hidden = small(apart, least) & (rows > 2 * apart)
    mode = distributions[0].mode()
    if mode:
        sharing = np.array([group.between(*mode) for group in distributions])
        if _has_two_values(int(rows[0]), int(sharing[0]), mode, mean, deviation):
            table = cross_table(np.stack([sharing[1:], (rows - sharing)[1:]]), least)
            hidden |= [None in table.row_totals, *(None in column for column in zip(*table.cells, strict=True))]
        elif hidden[1:].any():
            hidden[1:] = suppress_in_line((rows - sharing)[1:], least, hidden[1:])
    return np.asarray(hidden | hidden[0])


def _has_two_values(rows: int, sharing: int, mode: tuple[float, float], mean: float, deviation: float) -> bool:
    """Returns whether all rows that lack the most frequent value share a second one.

    By Cantelli's inequality, that is exactly when the most frequent value is as far from the mean as it can be.
    """
    furthest = deviation * math.sqrt((rows - 1) / rows * (rows - sharing) / sharing)
    slack = 1e-9 * (abs(mean) + furthest)
    return sharing < rows and any(mode[0] - slack <= value < mode[1] for value in (mean - furthest, mean + furthest))


def _summarize_column(
    ctx: ProgramContext,
    layout: AnswerLayout,
    tables: LinkedTables,
    name: str,
    found: Mapping[str, Any],
    numbers: Numbers | None,
    percents: list[float],
) -> dict[str, Any]:
    place = layout.columns.index(name)
    silos = int(found["contributing"][place])
    withholding = int(found["withholding"][place])
    result: dict[str, Any] = {"name": name, "silos": silos, "withholding": withholding, "all": None}
    if numbers is None:
        result["levels"] = layout.levels(name)
    if silos < ctx.min_cohort:
        return result
    counts: Counts = found[f"counts{place}"]
    table = tables.publish((name, layout.step.by or name), np.pad(counts, ((0, 0), (0, 1))))  # no row lacks a group
    sizes = [int(counts.sum()), *table.column_totals]
    absent = [counts[-1].sum(), *counts[-1]]
    summaries = []
    for at, (*cells, missing) in enumerate([table.row_totals, *zip(*table.cells, strict=True)][:-1]):
        size = sizes[at]
        summary: dict[str, Any] = {"count": None if size is None or missing is None else size - missing}
        summary["missing"] = missing
        if numbers is None:
            summary["counts"] = cells
        elif at in numbers.shown:
            summary |= _statistics(numbers, at, percents)
            if at or not layout.step.by:  # beside those of the groups, it would undo their merged bins
                secret = int(absent[at]) if summary["count"] is None else None
                summary["histogram"] = numbers.distributions[at].histogram(numbers.edges, percents, secret)
        summaries.append(summary)
    return result | {"all": summaries[0]} | ({"groups": summaries[1:]} if layout.step.by else {})


def _statistics(numbers: Numbers, at: int, percents: list[float]) -> dict[str, Any]:
    distribution = numbers.distributions[at]
    return {
        "mean": numbers.means[at],
        "std": numbers.deviations[at] if distribution.rows > 1 else math.nan,
        "percentiles": [distribution.percentile(percent) for percent in percents],
    }


def _crosstab(
    ctx: ProgramContext, layout: AnswerLayout, tables: LinkedTables, number: int, found: Mapping[str, Any]
) -> dict[str, Any]:
    """Returns one cross table. Its last row and its last column count missing values."""
    result, silos = empty_crosstab(layout, number, found)
    if silos < ctx.min_cohort:
        return result
    table = tables.publish((result["rows"], result["columns"]), found[f"crosstab{number}"])
    return result | {"counts": table.cells, "rowTotals": table.row_totals, "columnTotals": table.column_totals}
