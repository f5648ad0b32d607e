"""What a silo adds to a rounded `describe`: the persons behind each number, and how far one of them moves a mean."""

import itertools
import math
from collections.abc import Iterator
from typing import Any

import numpy as np

from umbel.analytics.describe.questions import MAX_EDGES, AnswerLayout, DescribedRows
from umbel.analytics.grid import snapped
from umbel.analytics.headcount import PERSONS, Headcount, sum_by_person
from umbel.analytics.rounded.questions import check_rounded, used_rows
from umbel.analytics.rows import Batch, Floats, check_array
from umbel.analytics.suppression import Counts
from umbel.sdk.questions import QuestionContext, Refusal, question

MAX_RANGES = 2 * MAX_EDGES  # of one column


class RoundedDescribeQuestions:
    """The questions of a rounded `describe`. In each answer, all rows together count as one more group, the last."""

    @question
    def describe_persons(self, ctx: QuestionContext, *, step: int) -> dict[str, Any]:
        """Counts rows and persons: in each column's cells, with a value of each column, and in each cross table."""
        check_rounded(ctx)
        rows = DescribedRows(ctx, step)
        answer = used_rows(ctx, rows.heads, takes_part=rows.rows > 0)
        for number, name in enumerate(rows.layout.columns):
            cells, present = _count_column(rows, name)
            answer[f"counts{number}"] = cells
            answer[f"present{number}"] = present
        for number, crosstab in enumerate(rows.layout.step.crosstabs):
            answer[f"crosstab{number}"] = _count_crosstab(rows, crosstab.rows, crosstab.columns)
        return answer

    @question
    def describe_influence(self, ctx: QuestionContext, *, step: int, centers: Floats, scales: Floats) -> dict[str, Any]:
        """Sums d² and d⁴ by column and group, where d is the sum of one person's standardized values."""
        check_rounded(ctx)
        rows = DescribedRows(ctx, step)
        shape = (len(rows.layout.numbers), rows.layout.groups + 1)
        centers = check_array(centers, shape)
        scales = check_array(scales, shape)
        squares = np.zeros(shape)
        fourth_powers = np.zeros(shape)
        for column, name in enumerate(rows.layout.numbers):
            of_rows = _standardized(rows, name, centers[column], scales[column])
            for of_persons in sum_by_person(ctx, of_rows):
                squared = np.square(of_persons)
                squares[column] += squared.sum(axis=1)
                fourth_powers[column] += np.square(squared).sum(axis=1)
        return {"powers": np.stack([squares, fourth_powers])}

    @question
    def describe_ranges(self, ctx: QuestionContext, *, step: int, ranges: list[list[list[Any]]]) -> dict[str, Any]:
        """Counts rows and persons in ranges of each numeric column.

        A range is ``[group, low, high]``. It includes ``low`` but not ``high``, and None is an open end.
        """
        check_rounded(ctx)
        rows = DescribedRows(ctx, step)
        _check_ranges(rows.layout, ranges)
        answer = {}
        for number, name in enumerate(rows.layout.numbers):
            answer[f"ranges{number}"] = _count_ranges(rows, name, ranges[number])
        return answer

    @question
    def describe_pairs(self, ctx: QuestionContext, *, step: int, centres: Floats) -> dict[str, Any]:
        """Sums the products of each pair of numeric columns, if enough persons have both values."""
        check_rounded(ctx)
        rows = DescribedRows(ctx, step)
        names = rows.layout.numbers
        persons = np.zeros((len(names), len(names)), np.int64)
        for first, second in itertools.combinations_with_replacement(range(len(names)), 2):
            persons[first, second] = _persons_with_both(rows, names[first], names[second])
            persons[second, first] = persons[first, second]
        return rows.products(centres, persons)


def _count_column(rows: DescribedRows, name: str) -> tuple[Counts, Counts]:
    """Returns the `Headcount` by cell and group, with margins, and that of the rows with a value, by group."""
    layout = rows.layout
    all_rows = layout.groups
    cells = Headcount(layout.cells(name) + 1, layout.groups + 1)
    present = Headcount(layout.groups + 1)
    for batch, groups in rows.columns(name):
        cells.add_with_margins(batch, layout.cell_of(name, batch[name]), groups)
        has_value = ~np.isnan(batch[name])
        present.add(batch, groups, where=has_value)
        present.add(batch, all_rows, where=has_value)
    return cells.counts, present.counts


def _count_crosstab(rows: DescribedRows, down: str, across: str) -> Counts:
    layout = rows.layout
    cells = Headcount(layout.cells(down) + 1, layout.cells(across) + 1)
    for batch, _ in rows.columns(down, across):
        cells.add_with_margins(batch, layout.cell_of(down, batch[down]), layout.cell_of(across, batch[across]))
    return cells.counts


def _standardized(rows: DescribedRows, name: str, centers: Floats, scales: Floats) -> Iterator[tuple[Batch, Floats]]:
    """Yields each batch with a matrix of groups by rows. It is 0 where a row is in another group, or has no value."""
    for batch, groups in rows.columns(name):
        matrix = np.nan_to_num(batch[name] - centers[:, None]) / scales[:, None]
        for group in range(rows.layout.groups):
            matrix[group, groups != group] = 0
        yield batch, matrix


def _check_ranges(layout: AnswerLayout, ranges: list[list[list[Any]]]) -> None:
    """Checks that the requested ranges are no more numerous, and no finer, than the approved analysis allows.

    Raises:
        Refusal: There are too many ranges, or an edge has too many digits.
    """
    if len(ranges) != len(layout.numbers) or any(len(of_column) > MAX_RANGES for of_column in ranges):
        raise Refusal("InvalidPayload", f"each numeric column can have at most {MAX_RANGES} ranges")
    digits = layout.analysis.digits
    for _, low, high in itertools.chain.from_iterable(ranges):
        if any(edge is not None and snapped(edge, digits) != edge for edge in (low, high)):
            raise Refusal("OffGrid", f"an edge has more than {digits} significant digits")


def _count_ranges(rows: DescribedRows, name: str, ranges: list[list[Any]]) -> Counts:
    all_rows = rows.layout.groups
    headcount = Headcount(len(ranges) + 1)  # with a spare cell, since there may be no range
    for batch, groups in rows.columns(name):
        values = batch[name]
        for number, (group, low, high) in enumerate(ranges):
            inside = values >= (-math.inf if low is None else low)
            inside &= values < (math.inf if high is None else high)
            if group != all_rows:
                inside &= groups == group
            headcount.add(batch, number, where=inside)
    return headcount.counts


def _persons_with_both(rows: DescribedRows, first: str, second: str) -> int:
    headcount = Headcount()
    for batch, _ in rows.columns(first, second):
        headcount.add(batch, where=~np.isnan(batch[first]) & ~np.isnan(batch[second]))
    return int(headcount.counts[PERSONS])
