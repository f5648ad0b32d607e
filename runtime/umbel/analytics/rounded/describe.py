"""The server's side of a rounded `describe`."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np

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
from umbel.analytics.grid import round_step, snapped
from umbel.analytics.persons import PERSONS, ROWS
from umbel.analytics.rounded.basis import has_repeats, rounded_basis
from umbel.analytics.rounded.comparison import compared
from umbel.analytics.rounded.numbers import (
    COUNT_SLACK,
    DIGITS,
    estimate_step,
    is_dominated,
    mean_step,
    nearest,
    rounded_counts,
    rounded_error,
)
from umbel.analytics.rounded.weights import weigh
from umbel.analytics.rows import Floats
from umbel.analytics.suppression import Counts, small
from umbel.manifest.fields.analysis import Analysis, Describe
from umbel.sdk.questions import ProgramContext, Silos

Range = tuple[int, float, float]  # an entry of `Numbers`, and the bounds of its values


def describe(silos: Silos, ctx: ProgramContext, analysis: Analysis, index: int, step: Describe) -> dict[str, Any]:
    layout = AnswerLayout(analysis, step)
    least = ctx.min_examples
    heads = silos.sum("describe_persons", step=index)
    result = rounded_basis(silos, ctx, index, heads)
    found = silos.sum("describe_counts", step=index)
    if step.by:
        sizes = rounded_counts(heads["counts0"][:, -1, :-1], least)
        groups = [{"level": level, "rows": rows} for level, rows in zip(layout.levels(step.by), sizes, strict=True)]
        result |= {"by": step.by, "groups": groups}
    numbers = compute_moments(silos, ctx, layout, index, found) if layout.numbers else {}
    statistics = _statistics(silos, least, layout, index, numbers, heads) if numbers else {}
    result["columns"] = [
        _column(ctx, layout, name, found, heads, statistics.get(name, {})) for name in analysis.described(step)
    ]
    if step.weights:
        weigh(silos, layout, index, result, least)
    most_hidden = math.inf if has_repeats(heads) else max(least - 1, COUNT_SLACK)
    for column in result["columns"] if step.by else ():
        column |= compared(column, most_hidden, tests=bool(step.tests) and not has_repeats(heads))
    if step.tests and has_repeats(heads):
        result["testsOmitted"] = True
    result["crosstabs"] = [_crosstab(ctx, layout, number, found, heads) for number in range(len(step.crosstabs))]
    if step.correlations:
        sums = silos.sum("describe_pairs", step=index, centres=np.array([own.means[0] for own in numbers.values()]))
        values, max_error = _correlations(ctx, sums, [0 not in statistics[name] for name in numbers])
        result["correlations"] = {"columns": layout.numbers, "values": values, "maxError": max_error}
    return result


def _column(
    ctx: ProgramContext,
    layout: AnswerLayout,
    name: str,
    found: Mapping[str, Any],
    heads: Mapping[str, Any],
    statistics: Mapping[int, dict[str, Any]],
) -> dict[str, Any]:
    place = layout.columns.index(name)
    levels = layout.levels(name)
    silos = int(found["contributing"][place])
    withholding = int(found["withholding"][place])
    result: dict[str, Any] = {"name": name, "silos": silos, "withholding": withholding, "all": None}
    result |= {"levels": levels} if levels else {}
    if silos < ctx.min_cohort:
        return result
    present = rounded_counts(_all_first(heads[f"present{place}"]), ctx.min_examples)
    by_group = zip(*rounded_counts(_all_first(heads[f"counts{place}"]), ctx.min_examples), strict=True)
    summaries = [
        {"count": present[at], "missing": missing} | ({"counts": cells} if levels else statistics.get(at, {}))
        for at, (*cells, missing, _) in enumerate(by_group)
    ]
    return result | {"all": summaries[0]} | ({"groups": summaries[1:]} if layout.step.by else {})


def _all_first(entries: Any) -> Any:
    """The silos send the entry for all rows last, whereas `Numbers` and the result have it first."""
    return np.roll(entries, 1, axis=-1)


def _crosstab(
    ctx: ProgramContext, layout: AnswerLayout, number: int, found: Mapping[str, Any], heads: Mapping[str, Any]
) -> dict[str, Any]:
    result, silos = empty_crosstab(layout, number, found)
    if silos < ctx.min_cohort:
        return result
    *lines, totals = rounded_counts(heads[f"crosstab{number}"], ctx.min_examples)
    cells = [line[:-1] for line in lines]
    row_totals = [line[-1] for line in lines]
    return result | {"counts": cells, "rowTotals": row_totals, "columnTotals": totals[:-1]}


def _correlations(ctx: ProgramContext, sums: Mapping[str, Any], hidden: list[bool]) -> tuple[Floats, float]:
    """Returns the rounded matrix, and how far an entry can have moved."""
    values = compute_correlations(sums, ctx.min_cohort, ctx.min_examples)
    values[hidden] = np.nan
    values[:, hidden] = np.nan
    max_error = 0.0
    for pair in map(tuple, np.argwhere(~np.isnan(values))):
        persons = sums["persons"][pair]
        step = estimate_step((1 - values[pair] ** 2) / math.sqrt(persons), persons)
        values[pair] = np.clip(nearest(values[pair], step), -1, 1)
        max_error = max(max_error, step / 2)
    return values, max_error


def _statistics(
    silos: Silos, least: int, layout: AnswerLayout, index: int, numbers: dict[str, Numbers], heads: Mapping[str, Any]
) -> dict[str, dict[int, dict[str, Any]]]:
    """Returns the mean, the percentiles and so on of each column, for those entries of `Numbers` that may have them."""
    percents = sorted({*PERCENTS, *layout.step.percentiles})
    for name, column in numbers.items():
        present = _all_first(heads[f"present{layout.columns.index(name)}"])
        groups = layout.groups if layout.step.by else 0
        places = range(1 + groups) if column.shown else ()
        column.shown = [at for at in places if present[PERSONS, at] >= least]
        rows_each = math.ceil(present[ROWS, 0] / max(1, present[PERSONS, 0]))  # so that most bins have enough persons
        column.distributions = [
            Distribution(int(rows), min(least * rows_each, int(rows)), layout.analysis.digits) for rows in present[ROWS]
        ]
    find_distributions(silos, layout, index, list(numbers.values()), percents)
    entries_of = _entries(silos, index, layout, numbers, percents)
    ranges = [[each for entry in entries for each in entry.ranges] for entries in entries_of.values()]
    asked = [[_for_silos(each, layout.groups) for each in own] for own in ranges]
    found = silos.sum("describe_ranges", step=index, ranges=asked)
    statistics = {}
    for number, (name, entries) in enumerate(entries_of.items()):
        counts = dict(zip(ranges[number], found[f"ranges{number}"].T, strict=False))
        persons = _all_first(heads[f"present{layout.columns.index(name)}"])[PERSONS]
        statistics[name] = {it.at: own for it in entries if (own := it.published(counts, persons[it.at], least))}
    return statistics


def _for_silos(asked: Range, groups: int) -> list[Any]:
    at, *ends = asked
    return [at - 1 if at else groups, *(float(end) if math.isfinite(end) else None for end in ends)]


def _entries(
    silos: Silos, index: int, layout: AnswerLayout, numbers: dict[str, Numbers], percents: Sequence[float]
) -> dict[str, list[_Entry]]:
    """Asks how far single persons move each mean."""
    means = np.array([column.means for column in numbers.values()])
    scales = np.array([np.where(column.deviations > 0, column.deviations, 1) for column in numbers.values()])
    payload = {"centers": np.roll(means, -1, axis=1), "scales": np.roll(scales, -1, axis=1)}
    second, fourth = _all_first(silos.sum("describe_influence", step=index, **payload)["powers"])
    entries: dict[str, list[_Entry]] = {name: [] for name in numbers}
    for number, (name, column) in enumerate(numbers.items()):
        for at in column.shown:
            known = column.distributions[at]
            bins = known.histogram(column.edges, percents, None) if at or not layout.step.by else []
            percentiles = [known.percentile(percent) for percent in percents]
            entries[name].append(_Entry(column, at, second[number, at], fourth[number, at], percentiles, bins))
    return entries


@dataclass(frozen=True, slots=True)
class _Entry:
    """The exact statistics of one column in one group.

    ``second`` and ``fourth`` are sums of powers of the persons' deviations, in standard deviations.
    """

    column: Numbers
    at: int
    second: float
    fourth: float
    percentiles: list[dict[str, Any]]
    bins: list[dict[str, Any]]

    @property
    def ranges(self) -> list[Range]:
        """The ranges whose persons decide what is published."""
        tails = [tail for percentile in self.percentiles for tail in self._tails(percentile)]
        return [*self._beside_mode(), *tails, *((self.at, own["low"], own["high"]) for own in self.bins)]

    def _beside_mode(self) -> list[Range]:
        """If most rows share one value, the mean is about the others."""
        known = self.column.distributions[self.at]
        mode = known.mode()
        if mode is None or 2 * known.between(*mode) <= known.rows:
            return []
        return [(self.at, -math.inf, mode[0]), (self.at, mode[1], math.inf)]

    def _tails(self, found: Mapping[str, Any]) -> list[Range]:
        below = (self.at, -math.inf, found["high"])
        above = (self.at, found["low"], math.inf)
        return ([below] if found["percent"] <= 50 else []) + ([above] if found["percent"] >= 50 else [])

    def published(self, counts: Mapping[Range, Counts], persons: int, least: int) -> dict[str, Any]:
        """Returns nothing if the statistics are those of a few persons."""
        apart = sum(counts[side][PERSONS] for side in self._beside_mode())
        deviation = self.column.deviations[self.at]
        if small(apart, least) or (least > 1 and deviation and is_dominated(self.second, self.fourth)):
            return {}
        rows = self.column.distributions[self.at].rows
        unit = deviation / rows
        step = mean_step(unit, self.second, self.fourth, floor=3 * unit)
        result: dict[str, Any] = {
            "mean": nearest(self.column.means[self.at], step),
            "std": nearest(deviation, step),
            "step": step,
        }
        # It is clustered by person. With one row for each, it is SD / √n.
        error = result["std"] / rows * math.sqrt(self.second * persons / max(persons - 1, 1))
        result["standardError"] = rounded_error(error, persons) if error > 0 else error
        result["percentiles"] = [
            _percentile(found, step, all(counts[tail][PERSONS] >= least for tail in self._tails(found)))
            for found in self.percentiles
        ]
        bins = [own | {"count": rounded_counts(counts[self.at, own["low"], own["high"]], least)} for own in self.bins]
        return result | ({"histogram": bins} if bins else {})


def _percentile(found: Mapping[str, Any], least_step: float, is_shown: bool) -> dict[str, Any]:
    """Rounds to 1, 2 or 5 times a power of ten, so that a whole number stays one. The bounds are rounded outward."""
    if not is_shown:
        return {"percent": found["percent"], "value": None, "low": None, "high": None}
    if not least_step:
        return dict(found)
    step = round_step(least_step)
    low = np.floor(found["low"] / step + 1e-9)
    high = np.ceil(found["high"] / step) + 0.0
    value = None if found["value"] is None else nearest(found["value"], step)
    return dict(found) | {"value": value, "low": snapped(low * step, DIGITS), "high": snapped(high * step, DIGITS)}
