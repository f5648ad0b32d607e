"""The silo's side of `describe`: the questions that it answers."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any

import numpy as np
from numpy.typing import NDArray

from umbel.analytics.grid import snapped
from umbel.analytics.headcount import PERSONS, ROWS, Headcount
from umbel.analytics.rows import Batch, Floats, check_array, select_batches, step_of
from umbel.analytics.suppression import Counts
from umbel.manifest.fields.analysis import Analysis, Describe
from umbel.manifest.thresholds import is_rounded, silo_minimum
from umbel.sdk.questions import QuestionContext, Refusal, question

MAX_EDGES = 4096  # of one column in one question


@dataclass(frozen=True)
class AnswerLayout:
    """The order of columns and groups in the answers to `describe`, which the server and the silos share."""

    analysis: Analysis
    step: Describe

    def levels(self, name: str | None) -> tuple[float | str, ...]:
        return self.analysis.columns[name].categories if name else ()

    @property
    def groups(self) -> int:
        return len(self.levels(self.step.by)) or 1

    @cached_property
    def numbers(self) -> list[str]:
        return [name for name in self.analysis.described(self.step) if not self.levels(name)]

    @cached_property
    def columns(self) -> list[str]:
        """The described columns, and then the others of the cross tables."""
        crossed = [name for crosstab in self.step.crosstabs for name in (crosstab.rows, crosstab.columns)]
        return list(dict.fromkeys([*self.analysis.described(self.step), *crossed]))

    def cells(self, name: str) -> int:
        """Returns a column's cell count: one per level or one for all numbers, plus a last cell for missing values."""
        return (len(self.levels(name)) or 1) + 1

    def cell_of(self, name: str, values: Floats) -> NDArray[np.int64]:
        return np.where(np.isnan(values), self.cells(name) - 1, values if self.levels(name) else 0).astype(np.int64)


class DescribedRows:
    """The rows that a silo contributes. A column in which too few persons have a value counts as missing.

    Attributes:
        heads: A ``Headcount`` of the rows that have a group and a weight, and of the other rows.
        present: The number of persons with a value in each column.
    """

    def __init__(self, ctx: QuestionContext, index: int) -> None:
        self._ctx = ctx
        self.layout = AnswerLayout(*step_of(ctx, index, Describe))
        if ("describe", index) not in ctx.cache:
            ctx.cache["describe", index] = self._count_rows()
        self.heads, self.present = ctx.cache["describe", index]
        self.rows, self.dropped = map(int, self.heads[ROWS])
        self.enough = self.present >= silo_minimum(ctx)

    def _read(self, names: Sequence[str]) -> Iterator[tuple[Batch, Floats]]:
        """Yields batches with each row's group, which is NaN if the row has no group or no weight above 0."""
        step = self.layout.step
        for batch in select_batches(
            self._ctx, self.layout.analysis, step, [*names, *filter(None, [step.by, step.weights])]
        ):
            groups = batch[step.by] if step.by else np.zeros(len(batch[names[0]]))
            if step.weights and (batch[step.weights] < 0).any():
                raise Refusal("NegativeWeight", f"{step.weights} must not be negative")
            yield batch, np.where(batch[step.weights] > 0, groups, np.nan) if step.weights else groups

    def _count_rows(self) -> tuple[Counts, Counts]:
        heads = Headcount(2)
        present = Headcount(len(self.layout.columns))
        for batch, group in self._read(self.layout.columns):
            heads.add(batch, np.isnan(group))
            for position, name in enumerate(self.layout.columns):
                present.add(batch, position, where=~np.isnan(group + batch[name]))
        counts = heads.counts
        takes_part = counts[PERSONS, 0] >= silo_minimum(self._ctx)
        return counts * takes_part, present.counts[PERSONS] * takes_part

    def columns(self, *names: str) -> Iterator[tuple[Batch, Floats]]:
        """Yields batches of these columns, with each row's group."""
        withheld = [name for name in names if not self.enough[self.layout.columns.index(name)]]
        for batch, groups in self._read(names) if self.rows else ():
            known = ~np.isnan(groups)
            kept = batch if known.all() else {name: values[known] for name, values in batch.items()}
            yield kept | {name: np.full(known.sum(), np.nan) for name in withheld}, groups[known]

    def __iter__(self) -> Iterator[tuple[int, Batch]]:
        """Yields batches of one group each."""
        for batch, groups in self.columns(*self.layout.columns):
            for group in range(self.layout.groups):
                chosen = np.flatnonzero(groups == group)
                yield group, {name: batch[name][chosen] for name in self.layout.columns}

    def products(self, centers: Floats, persons: Counts | None = None) -> dict[str, Any]:
        """Returns the sums from which the correlation of each pair of columns is computed.

        Args:
            persons: The person count of each pair, if it is not the row count.
        """
        if not self.layout.step.correlations:
            raise Refusal("NotApproved", "the step has no correlations")
        names = self.layout.numbers
        centers = check_array(centers, (len(names),))
        sums = np.zeros((4, len(names), len(names)))
        for _, batch in self:
            deviations = np.stack([batch[name] for name in names]) - centers[:, None]
            known = (~np.isnan(deviations)).astype(np.float64)
            deviations[known == 0] = 0
            # Over the rows that have both columns: their number, Σd and Σd² of the first, and the sum of products.
            sums += [known @ known.T, deviations @ known.T, deviations**2 @ known.T, deviations @ deviations.T]
        enough = (sums[0] if persons is None else persons) >= silo_minimum(self._ctx)
        pairs, first, second, products = sums * enough
        answer = {"silos": enough, "rows": pairs.astype(np.int64), "first": first, "second": second}
        return answer | {"products": products} | ({} if persons is None else {"persons": persons * enough})


class DescribeQuestions:
    """The questions that a silo answers for the step `describe`."""

    @question
    def describe_counts(self, ctx: QuestionContext, *, step: int) -> dict[str, Any]:
        """Counts by cell and group, and the sums of the numbers."""
        rows = DescribedRows(ctx, step)
        layout = rows.layout
        sizes = np.zeros(layout.groups, np.int64)
        sums = np.zeros((len(layout.numbers), layout.groups))
        counts = [np.zeros((layout.cells(name), layout.groups), np.int64) for name in layout.columns]
        crossed = [
            np.zeros((layout.cells(crosstab.rows), layout.cells(crosstab.columns)), np.int64)
            for crosstab in layout.step.crosstabs
        ]
        for group, batch in rows:
            cells = {name: layout.cell_of(name, values) for name, values in batch.items()}
            sizes[group] += len(cells[layout.columns[0]])
            sums[:, group] += [np.nansum(batch[name]) for name in layout.numbers]
            for name, count in zip(layout.columns, counts, strict=True):
                count[:, group] += np.bincount(cells[name], minlength=len(count))
            for crosstab, table in zip(layout.step.crosstabs, crossed, strict=True):
                np.add.at(table, (cells[crosstab.rows], cells[crosstab.columns]), 1)
        return {
            "silos": rows.rows > 0,
            "rows": rows.rows,
            "dropped": rows.dropped,
            "sizes": sizes,
            "contributing": rows.enough,
            "withholding": (rows.present > 0) & ~rows.enough,
            "sums": sums,
            **{f"counts{number}": count for number, count in enumerate(counts)},
            **{f"crosstab{number}": table for number, table in enumerate(crossed)},
        }

    @question
    def describe_deviations(self, ctx: QuestionContext, *, step: int, centres: Floats) -> dict[str, Any]:
        """Sums of d and d², where d is a value less the center of its column and group."""
        rows = DescribedRows(ctx, step)
        centres = check_array(centres, (len(rows.layout.numbers), rows.layout.groups))
        first = np.zeros_like(centres)
        second = np.zeros_like(centres)
        for group, batch in rows:
            for column, name in enumerate(rows.layout.numbers):
                deviations = batch[name][~np.isnan(batch[name])] - centres[column, group]
                first[column, group] += deviations.sum()
                second[column, group] += deviations @ deviations
        return {"first": first, "second": second}

    @question
    def describe_bins(self, ctx: QuestionContext, *, step: int, edges: list[list[float]]) -> dict[str, Any]:
        """For each column and group, how many values lie below each of the column's edges."""
        rows = DescribedRows(ctx, step)
        layout = rows.layout
        if len(edges) != len(layout.numbers) or any(len(of_column) > MAX_EDGES for of_column in edges):
            raise Refusal("InvalidPayload", f"each numeric column can have at most {MAX_EDGES} edges")
        # Finer edges than the approved digits would let the hub search for one row's exact value.
        if any(snapped(edge, layout.analysis.digits) != edge for of_column in edges for edge in of_column):
            raise Refusal("OffGrid", f"an edge has more than {layout.analysis.digits} significant digits")
        arrays = [np.array(of_column, np.float64) for of_column in edges]
        below = [np.zeros((layout.groups, len(of_column)), np.int64) for of_column in edges]
        for group, batch in rows:
            for name, column_edges, count in zip(layout.numbers, arrays, below, strict=True):
                if len(column_edges):
                    count[group] += np.searchsorted(np.sort(batch[name]), column_edges)  # NaN is sorted last
        return {f"below{number}": count for number, count in enumerate(below)}

    @question
    def describe_products(self, ctx: QuestionContext, *, step: int, centres: Floats) -> dict[str, Any]:
        """For each pair of columns, sums over the rows that have both."""
        if is_rounded(ctx):
            raise Refusal("NotApproved", "rounded results count the persons of each pair")
        return DescribedRows(ctx, step).products(centres)
