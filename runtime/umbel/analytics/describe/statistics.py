"""The statistics of `describe`, which the server computes from the silos' sums before any is hidden or rounded."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np

from umbel.analytics.describe.distribution import Distribution
from umbel.analytics.describe.questions import MAX_EDGES, AnswerLayout
from umbel.analytics.rows import Floats
from umbel.analytics.suppression import Counts, small, suppress_in_line
from umbel.sdk.questions import ProgramContext, Silos

PERCENTS = (5, 25, 50, 75, 95)
REFINEMENTS = 8  # at most; most tables need two or three
ROUNDING = 4 * float(np.finfo(np.float64).eps)  # a deviation below this share of the mean is that of a constant


@dataclass
class Numbers:
    """The statistics of one numeric column.

    Each list has the entry for all rows first, and then one for each group. ``shown`` has the positions of the entries
    that are published.
    """

    means: Floats
    deviations: Floats
    distributions: list[Distribution]
    shown: list[int]
    edges: Sequence[float] = ()


def compute_moments(
    silos: Silos, ctx: ProgramContext, layout: AnswerLayout, index: int, counts: Mapping[str, Any]
) -> dict[str, Numbers]:
    """Returns the means and standard deviations of the numeric columns.

    The squared deviations are asked for in a second question, because subtracting the squared mean from a sum of
    squares would lose the digits of a small variance.

    Args:
        counts: The summed answers to ``describe_counts``.
    """
    positions = [layout.columns.index(name) for name in layout.numbers]
    present = np.stack([counts[f"counts{position}"][0] for position in positions])  # by column and group
    centers = counts["sums"] / np.maximum(present, 1)
    sums = silos.sum("describe_deviations", step=index, centres=centers)
    numbers = {}
    hidden_groups = suppress_in_line(counts["sizes"], ctx.min_examples)
    for column, name in enumerate(layout.numbers):
        rows = present[column]
        sizes = np.array([rows.sum(), *rows])
        means, squares = _pool_groups(rows, centers[column], sums["first"][column], sums["second"][column])
        deviations = np.sqrt(squares / np.maximum(sizes - 1, 1))
        deviations[deviations <= ROUNDING * abs(means)] = 0
        # The mean of all rows and those of the other groups would give away the mean or the size of a small group.
        hidden = suppress_in_line(rows, ctx.min_examples, hidden_groups | small(rows, ctx.min_examples))
        visible = np.flatnonzero((rows > 0) & ~hidden) + 1
        shown = [0, *(visible.tolist() if layout.step.by else ())]
        distributions = [Distribution(int(size), ctx.min_examples, layout.analysis.digits) for size in sizes]
        enough = counts["contributing"][positions[column]] >= ctx.min_cohort and rows.sum() >= ctx.min_examples
        numbers[name] = Numbers(means, deviations, distributions, shown if enough else [])
    return numbers


def _pool_groups(rows: Counts, centers: Floats, first: Floats, second: Floats) -> tuple[Floats, Floats]:
    """Returns the means and the sums of squares around them: for all rows, and then for each group.

    ``first`` and ``second`` are each group's sums of d and d², where d is a value less the group's center.
    """
    # A center misses its group's mean only by the error of floating point, which this shift corrects.
    shift = first / np.maximum(rows, 1)
    within = np.maximum(second - rows * shift**2, 0)
    # Measured from the largest group's center, the groups' means keep the digits in which they differ.
    origin = centers[rows.argmax()]
    offsets = centers - origin + shift
    mean_offset = rows @ offsets / max(rows.sum(), 1)
    between = rows @ (offsets - mean_offset) ** 2
    return np.array([origin + mean_offset, *(centers + shift)]), np.array([within.sum() + between, *within])


def find_distributions(
    silos: Silos, layout: AnswerLayout, index: int, numbers: list[Numbers], percents: list[float]
) -> None:
    """Fills each column's distributions: on a coarse grid, then around its percentiles, then at a histogram's edges."""

    def count_below(wanted: Sequence[Sequence[float]]) -> None:
        edges = [sorted(set(map(float, of_column))) for of_column in wanted]
        for start in range(0, max(map(len, edges), default=0), MAX_EDGES):
            page = [of_column[start : start + MAX_EDGES] for of_column in edges]
            sums = silos.sum("describe_bins", step=index, edges=page)
            for number, column in enumerate(numbers):
                below = sums[f"below{number}"]
                for distribution, counts in zip(column.distributions, [below.sum(axis=0), *below], strict=True):
                    distribution.learn(page[number], counts)

    count_below([_first_edges(column) for column in numbers])
    for _ in range(REFINEMENTS):
        finer = [_finer_edges(column, percents) for column in numbers]
        if not any(finer):
            break
        count_below(finer)
    for column in numbers:
        column.edges = column.distributions[0].histogram_edges(layout.step.bins) if column.shown else ()
    count_below([column.edges for column in numbers])


def _first_edges(column: Numbers) -> list[float]:
    edges: list[float] = []
    for entry in column.shown:
        edges += column.distributions[entry].first_edges(column.means[entry], column.deviations[entry])
    return edges


def _finer_edges(column: Numbers, percents: Sequence[float]) -> list[float]:
    return [edge for entry in column.shown for edge in column.distributions[entry].finer_edges(percents)]


def empty_crosstab(layout: AnswerLayout, number: int, counts: Mapping[str, Any]) -> tuple[dict[str, Any], int]:
    """Returns a cross table without its counts, and the number of silos that have both of its columns."""
    crosstab = layout.step.crosstabs[number]
    silos = min(int(counts["contributing"][layout.columns.index(name)]) for name in (crosstab.rows, crosstab.columns))
    levels = {"rowLevels": layout.levels(crosstab.rows), "columnLevels": layout.levels(crosstab.columns)}
    return {"rows": crosstab.rows, "columns": crosstab.columns, **levels, "counts": None}, silos


def compute_correlations(sums: Mapping[str, Any], min_cohort: int, min_count: int) -> Floats:
    """Returns Pearson's r for each pair of columns, or NaN if a column is constant, or too few silos or rows have both.

    Entry (i, j) of ``first`` and ``second`` sums column i and its square over the rows that also have column j.
    """
    rows = np.maximum(sums["rows"], 1)
    first = sums["first"]
    squares = sums["second"] - first**2 / rows
    varies = squares > 1e-12 * sums["second"]
    is_shown = varies & varies.T & (sums["silos"] >= min_cohort) & (rows >= min_count)
    values = (sums["products"] - first * first.T / rows) / np.sqrt(np.where(is_shown, squares * squares.T, 1))
    return np.where(is_shown, values.clip(-1, 1), np.nan)
