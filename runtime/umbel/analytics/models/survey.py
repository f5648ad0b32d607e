"""The first question of a model, which counts its rows and cells, and what the server concludes from the sum."""

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import NDArray

from umbel.analytics.headcount import PERSONS, Headcount
from umbel.analytics.models.design import Design
from umbel.analytics.models.variation import ROWS_PER_PARAMETER, TermVariation, check_variation
from umbel.analytics.rows import Batch, Floats
from umbel.analytics.suppression import small
from umbel.manifest.thresholds import rules_on_sum, silo_minimum
from umbel.sdk.questions import ProgramError, QuestionContext


def rows_needed(design: Design, min_count: int, *, intercept: bool) -> int:
    """Returns the fewest complete rows that a model needs: in each silo, or in the sum if the rules apply to that."""
    return max(min_count, ROWS_PER_PARAMETER * (len(design.parameters) + intercept))


def is_complete(batch: Batch, weights: str | None) -> NDArray[np.bool_]:
    kept = np.logical_and.reduce([~np.isnan(values) for values in batch.values()])
    return np.asarray(kept & (batch[weights] != 0) if weights else kept)


def drop_incomplete_rows(batches: Iterator[Batch], weights: str | None = None) -> Iterator[tuple[Batch, int, int]]:
    """Yields each batch's rows without missing values, their count, and the number of dropped rows.

    Args:
        weights: The name of the weight column. Rows with weight 0 are dropped too.
    """
    for batch in batches:
        kept = is_complete(batch, weights)
        rows = int(kept.sum())
        yield batch if kept.all() else {name: values[kept] for name, values in batch.items()}, rows, len(kept) - rows


class ModelSums:
    """The counts and sums of a silo's rows that the server needs before it fits a model.

    ``further`` names additional sums that one kind of model needs.
    """

    def __init__(self, design: Design, further: Sequence[str]) -> None:
        self._design = design
        width = len(design.parameters)
        self._variation = TermVariation(width)
        self._headcount = Headcount()
        self.sums: dict[str, Any] = {
            "rows": 0,
            "dropped": 0,
            **{name: np.zeros(width) for name in ("total", "magnitude")},
            **{name: np.zeros(width, np.int64) for name in ("zeros", "ones")},
        }
        for number, crossing in enumerate(design.crossings):
            self.sums[f"cells{number}"] = np.zeros(design.shape(crossing), np.int64)
        self.sums |= dict.fromkeys(further, 0.0)

    def add(self, batch: Batch, rows: int, dropped: int, **further: float) -> None:
        matrix = self._design.matrix(batch, rows)
        self._variation.add(matrix)
        self._headcount.add(batch)
        terms = {"rows": rows, "dropped": dropped, "total": matrix.sum(axis=1), "magnitude": abs(matrix).sum(axis=1)}
        terms |= {"zeros": (matrix == 0).sum(axis=1), "ones": (matrix == 1).sum(axis=1)}
        for number, crossing in enumerate(self._design.crossings):
            shape = self._design.shape(crossing)
            cells = np.ravel_multi_index([batch[name].astype(np.int64) for name in crossing], shape)
            terms[f"cells{number}"] = np.bincount(cells, minlength=math.prod(shape)).reshape(shape)
        for name, term in (terms | further).items():
            self.sums[name] = self.sums[name] + term

    def answer(
        self, ctx: QuestionContext, *, intercept: bool, within_silos: bool, informative: bool = True
    ) -> dict[str, Any]:
        """Returns the sums, or zeros if the silo does not take part in the model.

        Args:
            within_silos: Whether the model compares rows only within a silo.
        """
        sums = dict(self.sums)
        if within_silos and rules_on_sum(ctx):
            compares = bool(sums.get("events", True))  # a Cox model compares rows only at events
            sums |= {name: counts * compares for name, counts in self._variation.answer().items()}
        needed = silo_minimum(ctx, rows_needed(self._design, ctx.min_examples, intercept=intercept))
        if self._headcount.counts[PERSONS] < needed or not informative:
            return {"silos": 0} | {name: value * 0 for name, value in sums.items()}
        return {"silos": 1} | sums


@dataclass(frozen=True, slots=True)
class Parameters:
    """The parameters of a model that are estimated.

    Attributes:
        active: Marks the estimated columns of the design. The other fields cover only these columns.
        magnitudes: The magnitudes of the fitted columns.
        references: Each categorical column's reference level.
        powers: Marks the columns that contain a power.
        basis: One row per fitted column, as a combination of the active columns. None if those are fitted as they are.
            See ``conditioning``.
    """

    active: NDArray[np.bool_]
    names: list[str]
    means: Floats
    magnitudes: Floats
    references: dict[str, float | str]
    powers: NDArray[np.bool_]
    basis: Floats | None = None

    @property
    def combinations(self) -> Floats:
        """The basis, which is the identity matrix if there is none."""
        return np.eye(len(self.names)) if self.basis is None else self.basis

    @property
    def payload(self) -> dict[str, Floats]:
        """The basis over all columns of the design, as an argument of a question. Empty if there is none."""
        if self.basis is None:
            return {}
        full = np.eye(len(self.active))
        full[np.ix_(self.active, self.active)] = self.basis
        return {"basis": full}


@dataclass(frozen=True, slots=True)
class FittedModel:
    """The exact results of a model, and its parameters with the basis in which they were fitted."""

    result: dict[str, Any]
    parameters: Parameters


def choose_parameters(
    design: Design, survey: Mapping[str, Any], min_count: int, *, rounded: bool = False
) -> Parameters:
    """Leaves out levels that no row has. Raises ProgramError if a coefficient would describe too few rows.

    ``rounded`` results hide such a coefficient instead.
    """
    min_count = 1 if rounded else min_count
    present = _find_present_levels(design, survey, min_count)
    _check_indicators(design, survey, min_count)
    active = np.ones(len(design.parameters), bool)
    references = {}
    for index, parts in enumerate(design.parameters):
        for part in parts:
            column = part.factor.column
            if column not in present:  # it is numeric
                continue
            levels = present[column]
            if part.contrast:  # the first level that occurs is the reference, and has no parameter
                references[column] = design.levels[column][levels[0]]
                levels = levels[1:]
            active[index] &= part.index in levels
    if "apart" in survey and not rounded:
        check_variation(survey, active, design.names, min_count)
    rows = int(survey["rows"])
    has_power = [any(part.factor.function == "power" for part in parts) for parts in design.parameters]
    return Parameters(
        active=active,
        names=[name for name, is_active in zip(design.names, active, strict=True) if is_active],
        means=survey["total"][active] / rows,
        magnitudes=survey["magnitude"][active] / rows,
        references=references,
        powers=np.array(has_power, bool)[active],
    )


def _find_present_levels(design: Design, survey: Mapping[str, Any], min_count: int) -> dict[str, list[int]]:
    """Returns the levels that occur in each categorical column. Raises ProgramError for a small cell, or one level."""
    present = {}
    for number, crossing in enumerate(design.crossings):
        cells = survey[f"cells{number}"]
        for cell in np.argwhere(small(cells, min_count)):
            levels = zip(crossing, cell, strict=True)
            rare = " and ".join(f"{name} = {design.levels[name][level]}" for name, level in levels)
            remedy = "exclude them with `where`, or merge levels with `other` or `above`"
            raise ProgramError(f"fewer than {min_count} rows have {rare}, and the model would reveal them; {remedy}")
        if len(crossing) == 1:
            present[crossing[0]] = np.flatnonzero(cells).tolist()
            if np.count_nonzero(cells) == 1:
                raise ProgramError(f"{crossing[0]} has the same level in all rows; remove it from the formula")
    return present


def _check_indicators(design: Design, survey: Mapping[str, Any], min_count: int) -> None:
    """Checks that no parameter of the model singles out a few rows.

    Raises:
        ProgramError: A parameter's column is 0 in all but a few rows, or is binary and has few zeros.
    """
    rows = int(survey["rows"])
    zeros = survey["zeros"]
    is_binary = zeros + survey["ones"] == rows
    for index in np.flatnonzero(small(rows - zeros, min_count) | (is_binary & small(zeros, min_count))):
        fault = f"{design.names[index]} singles out fewer than {min_count} rows, and its coefficient would reveal them"
        raise ProgramError(f"{fault}; remove it from the formula")
