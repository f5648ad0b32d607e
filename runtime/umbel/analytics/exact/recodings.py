"""Finds the publications that are about the same values under another name, in another unit or in another coding.

A weighted sum of `cost` gives that of `2 * cost + 1`, and the counts of a column's levels give those of merged levels.
`union` must search such sums together. No rule about expressions would find them all, so each silo tests whether one
column is a linear function of the other in its rows. It answers only yes or no.
"""

from __future__ import annotations

import numpy as np

from umbel.analytics.exact.publications import WeightedSums
from umbel.analytics.models.design import evaluate_factor
from umbel.analytics.rows import Batch, Floats, analysis_of, filter_columns, passes_filter
from umbel.manifest.fields.analysis import Analysis
from umbel.manifest.thresholds import silo_minimum
from umbel.sdk.questions import QuestionContext
from umbel.tables.columns import key
from umbel.tables.table import table_of

# A residual counts as 0 below the sum of these shares of a column's spread and of its magnitude.
NEGLIGIBLE = 1e-6
ROUNDING = 1e-12


def sources_of(analysis: Analysis, part: WeightedSums) -> set[str]:
    """Returns the columns of the silos' tables that the summed column comes from."""
    return set(map(key, analysis.sources(part.column)))


def follows_from(ctx: QuestionContext, part: WeightedSums, other: WeightedSums) -> bool:
    """Whether what ``part`` sums is a linear function of what ``other`` sums, and is missing in the same rows.

    It looks at the silo's rows that pass the filter of ``other``. A silo with too few of them says yes.
    """
    if part.summed == other.summed:
        return True
    analysis = analysis_of(ctx)
    step = analysis.steps[other.step].settings
    known, wanted = (len(analysis.columns[it.column].categories) or 1 for it in (other, part))
    # The triangle of a QR decomposition stands in for all rows so far, and keeps more digits than their products.
    triangle = np.zeros((0, 1 + known + wanted))
    rows = 0
    unmatched = False
    for batch in table_of(ctx).batches({part.column, other.column, *filter_columns(step)}):
        used = np.zeros(len(batch[part.column]), bool)
        used |= passes_filter(analysis, step, batch)
        lines = np.column_stack([used, _addends(analysis, other, batch), _addends(analysis, part, batch)])[used]
        present = np.isfinite(lines[:, [1, -1]])
        rows = rows + int(present.any(axis=1).sum())
        unmatched = unmatched or (present[:, 0] != present[:, 1]).any()
        triangle = np.asarray(np.linalg.qr(np.vstack([triangle, lines[present.all(axis=1)]]), mode="r"))
    return rows < silo_minimum(ctx) or (not unmatched and _is_linear(triangle, known))


def _addends(analysis: Analysis, part: WeightedSums, batch: Batch) -> Floats:
    """Returns what each row adds to the part's sums: a value, or an indicator for each level. NaN if it has none."""
    values = batch[part.column]
    levels = len(analysis.columns[part.column].categories)
    if levels:
        return np.where(np.isnan(values)[:, None], np.nan, values[:, None] == np.arange(levels))
    if part.summed.function == "log":
        values = np.where(values > 0, values, np.nan)
    return evaluate_factor(part.summed, {part.column: values})


def _is_linear(triangle: Floats, known: int) -> bool:
    """Whether the first column, which is constant, and the ``known`` next ones explain all others."""
    given, wanted = np.hsplit(triangle[1:, 1:], [known])  # without the first line, they are centered
    rest = wanted - given @ np.linalg.lstsq(given, wanted, rcond=ROUNDING)[0]
    allowed = NEGLIGIBLE * np.linalg.norm(wanted) + ROUNDING * np.linalg.norm(triangle[:, 1 + known :])
    return bool(np.linalg.norm(rest) <= allowed)
