"""The statistics of `describe`, which the server computes from the silos' sums before any is hidden or rounded."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np

from umbel.analytics.describe.distribution import Distribution
from umbel.analytics.describe.questions import MAX_EDGES, AnswerLayout
from umbel.analytics.rows import Floats
from umbel.analytics.suppression import small, suppress_in_line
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


def moments(
    silos: Silos, ctx: ProgramContext, layout: AnswerLayout, index: int, found: Mapping[str, Any]
) -> dict[str, Numbers]:
    """Returns the means and standard deviations of the numeric columns.

    The squared deviations are asked for in a second question, because subtracting the squared mean from a sum of
    squares would lose the digits of a small variance.
    """
    places = [layout.columns.index(name) for name in layout.numbers]
    present = np.stack([found[f"counts{place}"][0] for place in places])
    centers = found["sums"] / np.maximum(present, 1)
    sums = silos.sum("describe_deviations", step=index, centres=centers)
    numbers = {}
    hidden_groups = suppress_in_line(found["sizes"], ctx.min_examples)
    for column, name in enumerate(layout.numbers):
        rows = present[column]
        shift = sums["first"][column] / np.maximum(present[column], 1)
        squares = np.maximum(sums["second"][column] - rows * shift**2, 0)
        origin = centers[column, rows.argmax()]
        offsets = centers[column] - origin + shift
        offset = rows @ offsets / max(rows.sum(), 1)
        means = np.array([origin + offset, *(centers[column] + shift)])
        squares = np.array([squares.sum() + rows @ (offsets - offset) ** 2, *squares])
        sizes = np.array([rows.sum(), *rows])
        deviations = np.sqrt(squares / np.maximum(sizes - 1, 1))
        deviations[deviations <= ROUNDING * abs(means)] = 0
        # The mean of all rows and those of the other groups would give away the mean or the size of a small group.
        hidden = suppress_in_line(rows, ctx.min_examples, hidden_groups | small(rows, ctx.min_examples))
        visible = np.flatnonzero((rows > 0) & ~hidden) + 1
        shown = [0, *(visible.tolist() if layout.step.by else ())]
        distributions = [Distribution(int(size), ctx.min_examples, layout.analysis.digits) for size in sizes]
        enough = found["contributing"][places[column]] >= ctx.min_cohort and rows.sum() >= ctx.min_examples
        numbers[name] = Numbers(means, deviations, distributions, shown if enough else [])
    return numbers


def find_distributions(
    silos: Silos, layout: AnswerLayout, index: int, numbers: list[Numbers], percents: list[float]
) -> None:
    def ask(wanted: Sequence[Sequence[float]]) -> bool:
        edges = [sorted({float(edge) for edge in own}) for own in wanted]
        for start in range(0, max(map(len, edges), default=0), MAX_EDGES):
            part = [own[start : start + MAX_EDGES] for own in edges]
            found = silos.sum("describe_bins", step=index, edges=part)
            for number, column in enumerate(numbers):
                below = found[f"below{number}"]
                for distribution, counts in zip(column.distributions, [below.sum(axis=0), *below], strict=True):
                    distribution.learn(part[number], counts)
        return any(edges)

    ask(
        [
            [
                e
                for at in column.shown
                for e in column.distributions[at].first_edges(column.means[at], column.deviations[at])
            ]
            for column in numbers
        ]
    )
    for _ in range(REFINEMENTS):
        if not ask(
            [
                [edge for at in column.shown for edge in column.distributions[at].finer_edges(percents)]
                for column in numbers
            ]
        ):
            break
    for column in numbers:
        column.edges = column.distributions[0].histogram_edges(layout.step.bins) if column.shown else ()
    ask([column.edges for column in numbers])


def empty_crosstab(layout: AnswerLayout, number: int, found: Mapping[str, Any]) -> tuple[dict[str, Any], int]:
    """Returns a cross table without its counts, and the number of silos that have both of its columns."""
    crosstab = layout.step.crosstabs[number]
    silos = min(int(found["contributing"][layout.columns.index(name)]) for name in (crosstab.rows, crosstab.columns))
    levels = {"rowLevels": layout.levels(crosstab.rows), "columnLevels": layout.levels(crosstab.columns)}
    return {"rows": crosstab.rows, "columns": crosstab.columns, **levels, "counts": None}, silos


def correlations(sums: Mapping[str, Any], cohort: int, least: int) -> Floats:
    rows = np.maximum(sums["rows"], 1)
    first = sums["first"]
    squares = sums["second"] - first**2 / rows
    varies = squares > 1e-12 * sums["second"]
    known = varies & varies.T & (sums["silos"] >= cohort) & (rows >= least)
    values = (sums["products"] - first * first.T / rows) / np.sqrt(np.where(known, squares * squares.T, 1))
    return np.where(known, values.clip(-1, 1), np.nan)
