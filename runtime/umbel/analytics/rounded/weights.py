"""Weighted means and shares for a rounded `describe`, with which a propensity study shows its balance.

They replace the statistics of the unweighted result, and only those that it publishes. So its thresholds hold for them.
A level's share is the mean of its indicator, and is rounded like any other mean.
"""

import math
from collections.abc import Iterator
from typing import Any

import numpy as np

from umbel.analytics.describe.questions import AnswerLayout, DescribedRows
from umbel.analytics.headcount import sum_by_person
from umbel.analytics.rounded.numbers import is_dominated, mean_step, round_to_step
from umbel.analytics.rounded.questions import check_rounded
from umbel.analytics.rows import Batch, Floats, check_array
from umbel.sdk.questions import QuestionContext, Refusal, Silos, question

SUMS = 6  # of w, w², wd and wd² by row, and of (wd)² and (wd)⁴ by person


def _shape(layout: AnswerLayout, name: str) -> tuple[int, int]:
    """Returns the shape of a column's statistics: (its levels or 1 for numbers, all rows followed by each group)."""
    return len(layout.levels(name)) or 1, 1 + layout.groups


class WeightQuestions:
    """The question about the weighted rows of a description."""

    @question
    def describe_weighted(
        self, ctx: QuestionContext, *, step: int, centers: list[Floats], scales: list[float], unit: float
    ) -> dict[str, Any]:
        """The `SUMS` of each column. w is a weight in this ``unit``, and d a scaled deviation from the center."""
        check_rounded(ctx)
        rows = DescribedRows(ctx, step)
        if not rows.layout.step.weights:
            raise Refusal("NotApproved", "the step has no weights")
        names = rows.layout.analysis.described(rows.layout.step)
        return {
            f"sums{number}": _sum_column(
                ctx, rows, name, centers=check_array(center, _shape(rows.layout, name)), scale=scale, unit=unit
            )
            for number, (name, center, scale) in enumerate(zip(names, centers, scales, strict=True))
        }


def _sum_column(
    ctx: QuestionContext, rows: DescribedRows, name: str, centers: Floats, scale: float, unit: float
) -> Floats:
    sums = np.zeros((SUMS, *centers.shape))
    layout = rows.layout
    entries = np.arange(-1, layout.groups)[:, None]

    def weighted_deviations(line: int) -> Iterator[tuple[Batch, Floats]]:
        for batch, groups in rows.columns(name):
            inside = ~np.isnan(batch[name]) & ((entries == groups) | (entries < 0))
            weights = inside * np.nan_to_num(batch[str(layout.step.weights)]) / unit
            values = batch[name] == line if layout.levels(name) else np.nan_to_num(batch[name])
            deviations = (values - centers[line, :, None]) / scale
            terms = weights, weights**2, weights * deviations, weights * deviations**2
            sums[:4, line] += [term.sum(axis=1) for term in terms]
            yield batch, weights * deviations

    for line in range(len(centers)):
        for squares in map(np.square, sum_by_person(ctx, weighted_deviations(line))):
            sums[4:, line] += squares.sum(axis=1), np.square(squares).sum(axis=1)
    return sums


def apply_weights(silos: Silos, layout: AnswerLayout, index: int, result: dict[str, Any], min_count: int) -> None:
    """Gives the columns of ``result`` weighted means, or ``shares``. They lose their percentiles and histograms."""
    columns = result["columns"]
    shapes = [_shape(layout, column["name"]) for column in columns]

    def ask(centers: list[Floats], scales: list[float], unit: float) -> list[Floats]:
        sums = silos.sum("describe_weighted", step=index, centers=centers, scales=scales, unit=unit)
        return [sums[f"sums{number}"] for number in range(len(columns))]

    # The published numbers are near enough to keep the powers within the range of an answer.
    overall = [column["all"] or {} for column in columns]
    starts = [np.full(shape, float(summary.get("mean", 0))) for summary, shape in zip(overall, shapes, strict=True)]
    scales = [float(summary.get("std") or 1) for summary in overall]
    first = ask(starts, scales, 1.0)
    # The first answer gives the means, as start + Σwd / Σw, and the mean weight. The second is centered on them.
    means = [
        start + scale * sums[2] / np.where(sums[0] > 0, sums[0], 1)
        for start, scale, sums in zip(starts, scales, first, strict=True)
    ]
    unit = float(max(sums[0, 0, 0] for sums in first) / result["rows"]) or 1.0
    for column, centers, scale, sums in zip(columns, means, scales, ask(means, scales, unit), strict=True):
        summaries = [column["all"], *column.get("groups", ())] if column["all"] else []
        for entry, summary in enumerate(summaries):
            of_lines = zip(centers[:, entry], sums[:, :, entry].T, strict=True)
            _replace_statistics(summary, [_round_moments(mean, scale, line, min_count) for mean, line in of_lines])
    result["weights"] = layout.step.weights


def _replace_statistics(summary: dict[str, Any], lines: list[dict[str, float]]) -> None:
    """Writes the weighted statistics into a summary. Suppressed values stay suppressed.

    Args:
        lines: The weighted moments of each level, or a single entry for a numeric column.
    """
    if "counts" in summary:
        lines = [{} if count is None else line for line, count in zip(lines, summary["counts"], strict=True)]
        summary["shares"] = [line.get("mean") for line in lines]
        summary["shareSteps"] = [line.get("step") for line in lines]
    elif "mean" in summary:
        for key in ("mean", "std", "standardError", "step", "percentiles", "histogram"):
            summary.pop(key, None)
        summary |= lines[0]


def _round_moments(mean: float, scale: float, sums: Floats, min_count: int) -> dict[str, float]:
    """Returns the rounded mean and deviation from their `SUMS`, or nothing if one row or person decides them.

    The variance is that for sampling weights, as with NumPy's ``aweights``.
    """
    weight, squared_weight, _, squares, second, fourth = sums
    # (Σw)² / Σw² is Kish's effective number of rows. A variance needs more than one.
    if not weight**2 > squared_weight or (min_count > 1 and is_dominated(second, fourth)):
        return {}
    deviation = scale * math.sqrt(squares / (weight - squared_weight / weight))
    # The floor is 3 SD / n, as without weights, with that number for n.
    step = mean_step(scale / weight, second, fourth, floor=3 * deviation * squared_weight / weight**2)
    return {"mean": round_to_step(mean, step), "std": round_to_step(deviation, step), "step": step}
