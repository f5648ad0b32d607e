"""One silo's contribution to a metric of the pooled data, and the sum of several.

A metric such as an AUC cannot be averaged over silos. So a silo sends *cells*: counts and sums that can be added, such
as the entries of a confusion matrix. `umbel.sdk.metric_kinds` defines what the cells of each kind of metric mean.
"""

import copy
import math
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from fractions import Fraction
from typing import Any

from umbel.sdk.metric_kinds.base import Cells, to_float
from umbel.sdk.metric_kinds.numbers import MAX_NUMBER, Mean
from umbel.sdk.metric_kinds.registry import get_kind

MEAN = Mean.pattern
TOO_LARGE = "too_large"  # in place of a kind: the silo has the metric, but it exceeds a size limit


class Pooled(float):
    """One silo's contribution to a metric of the pooled data. As a float, it is the value on that silo's data, or NaN.

    Attributes:
        kind: The name of its kind.
        cells: The counts and sums that the silo sends. It is empty for a metric without values.
        deviations: For a mean of single values, the sum of their squared deviations from it. For a concordance, the
            variance of its concordant pairs.
        rows: The number of examples that have a value, if that is known.
        drops_values: Whether a mean has left out a value other than 0, because its count was 0.
        subgroups: The metric within each level that has values, by variable and level.
    """

    kind: str
    cells: Cells
    deviations: float | None = None
    rows: int | None = None
    drops_values = False
    subgroups: Mapping[str, Mapping[str, Pooled]] = {}

    @classmethod
    def of(cls, kind: str, cells: Cells, *, deviations: float | None = None, value: float | None = None) -> Pooled:
        """Validates a metric's cells. Deviations that cannot give an interval are left out.

        Args:
            value: The silo's own value, if the cells have less precision.

        Raises:
            ValueError: No data can give these cells.
        """
        definition = get_kind(kind)
        if not (cells and definition.is_valid(cells)):
            raise ValueError(f"these are not the cells of a metric {kind}")
        metric = cls(definition.value(definition.to_sums(cells)) if value is None else value)
        metric.kind = kind
        metric.cells = cells
        is_bounded = deviations is not None and 0 <= deviations < MAX_NUMBER and abs(metric) < MAX_NUMBER
        if definition.has_squares and is_bounded:
            metric.deviations = deviations
        return metric

    @classmethod
    def empty(cls, kind: str) -> Pooled:
        metric = cls(math.nan)
        metric.kind = kind
        metric.cells = {}
        return metric

    def without_deviations(self) -> Pooled:
        if self.deviations is None and not self.subgroups:
            return self
        metric = copy.copy(self)
        metric.deviations = None
        metric.subgroups = {
            variable: {level: part.without_deviations() for level, part in levels.items()}
            for variable, levels in self.subgroups.items()
        }
        return metric

    def to_message(self) -> dict[str, Any]:
        """Returns the fields of the protocol's ``Cells``."""
        message: dict[str, Any] = {"kind": self.kind, "keys": list(self.cells), "values": list(self.cells.values())}
        if self.deviations is not None:
            message["squared_deviations"] = self.deviations
        for variable, levels in self.subgroups.items():
            for level, part in sorted(levels.items()):  # their order of appearance would describe the first rows
                subgroup = {"variable": variable, "level": level, "num_examples": part.rows, "cells": part.to_message()}
                message.setdefault("subgroups", []).append(subgroup)
        return message

    def sum_of_squares(self) -> Fraction | None:
        if self.deviations is None:
            return None
        return Fraction(self.deviations) + get_kind(self.kind).squares_of_mean(self.cells)


@dataclass
class BatchTotal:
    """The running sum of one metric over a silo's batches."""

    kind: str
    sums: Counter[int] = field(default_factory=Counter)
    squares: Fraction | None = Fraction()
    rows: int = 0
    drops_values: bool = False
    subgroups: dict[str, dict[str, BatchTotal]] = field(default_factory=dict)

    def add(self, metric: Pooled) -> None:
        self.drops_values |= metric.drops_values
        if metric.cells:
            self.sums.update(get_kind(self.kind).to_sums(metric.cells))
            squares = metric.sum_of_squares()
            self.squares = None if squares is None or self.squares is None else self.squares + squares
            self.rows += metric.rows or 0
        for variable, levels in metric.subgroups.items():
            totals = self.subgroups.setdefault(variable, {})
            for level, part in levels.items():
                totals.setdefault(level, BatchTotal(self.kind)).add(part)

    def result(self) -> Pooled:
        metric = Pooled.empty(self.kind)
        if self.sums:
            kind = get_kind(self.kind)
            deviations = None if self.squares is None else to_float(self.squares - kind.squares_of_mean(self.sums))
            metric = Pooled.of(self.kind, kind.to_cells(self.sums), deviations=deviations)
        metric.rows = self.rows or None
        metric.drops_values = self.drops_values
        metric.subgroups = {
            variable: {level: total.result() for level, total in levels.items()}
            for variable, levels in self.subgroups.items()
        }
        return metric
