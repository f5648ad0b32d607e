"""Lists the test silos' estimates with their intervals, overall and by subgroup."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from umbel.common.console_table import format_table
from umbel.common.subgroups import label_row
from umbel.report.metric_notes import CLIPPED
from umbel.report.records import Record, SiloResults
from umbel.sdk.metric_kinds import calibration

VALUE = "value"
TITLES = {
    calibration.SLOPE: "calibration slope",
    calibration.INTERCEPT: "calibration intercept",
    calibration.OBSERVED_EXPECTED: "observed / expected",
    calibration.BRIER: "Brier score",
}


class Estimate(NamedTuple):
    """One row of estimates.csv. ``subgroup`` is empty for all examples."""

    metric: str
    statistic: str
    subgroup: str
    examples: int | None
    value: float
    low: float | None = None
    high: float | None = None

    def format(self) -> str:
        """Returns text like ``0.863 (0.839 to 0.887)``, with more decimals if a small mean needs them."""
        if self.low is None or self.high is None:
            return f"{self.value:.4g}"
        decimals = choose_decimals(self.low, self.high)
        return f"{self.value:z.{decimals}f} ({self.low:z.{decimals}f} to {self.high:z.{decimals}f})"


def choose_decimals(low: float, high: float) -> int:
    """Returns how many decimals of an interval are accurate. A t interval's half-width has two significant digits."""
    if all(round(end, 3) == end for end in (low, high)):
        return 3
    return max(0, 1 - math.floor(math.log10((high - low) / 2 or abs(low))))


def get_overall(record: Record) -> SiloResults | None:
    """Returns the test silos' pooled results, or the published ones of an evaluation job's only silo."""
    pooled = record.external
    if pooled and record.is_of_evaluation_job and not (pooled.metrics or pooled.missing) and len(record.by_silo) == 1:
        return next(iter(record.by_silo.values()))
    return pooled


def _list_results(record: Record) -> Iterator[tuple[str, str, Mapping[str, Any]]]:
    """Yields the metric, the subgroup and the published numbers of each overall value and each row."""
    overall = get_overall(record)
    if overall is None:
        return
    for name, value in overall.metrics.items():
        numbers = {"examples": overall.examples, VALUE: value, "interval": overall.intervals.get(name, ())}
        yield name, "", {**overall.pooled.get(name, {}), **numbers}
        for variable, published in record.subgroups.items():
            for row in published.get("rows", ()):
                if name in row["metrics"]:
                    yield name, label_row(variable, row["levels"]), row["metrics"][name]


def list_estimates(record: Record) -> list[Estimate]:
    return [
        Estimate(name, statistic, subgroup, result["examples"], numbers[VALUE], *numbers.get("interval", ()))
        for name, subgroup, result in _list_results(record)
        for statistic, numbers in {VALUE: result, **result.get("statistics", {})}.items()
        if VALUE in numbers
    ]


def explain_gaps(record: Record) -> Iterator[str]:
    """Yields why a subgroup variable is withheld, a statistic is undefined, or a row is clipped or lacks labels."""
    for variable, published in record.subgroups.items():
        if "withheld" in published:
            yield f"results by {variable} are withheld: {published['withheld']}"
    reported_reasons = set()
    for name, subgroup, result in _list_results(record):
        place = f"{name} in {subgroup}" if subgroup else name
        titles_by_reason: dict[str, list[str]] = {}
        for statistic, numbers in result.get("statistics", {}).items():
            if "undefined" in numbers and (name, numbers["undefined"]) not in reported_reasons:
                titles_by_reason.setdefault(numbers["undefined"], []).append(TITLES[statistic])
        for reason, titles in titles_by_reason.items():
            reported_reasons.add((place, reason))
            yield f"{place} has no {'calibration' if len(titles) == len(TITLES) else ' or '.join(titles)}: {reason}"
        if subgroup and result.get("clipped"):
            yield f"{place} {CLIPPED}"
        if subgroup and result.get("omittedLabels"):
            yield f"{place} leaves out {result['omittedLabels']} of {result['labels']} labels"


def tabulate_estimates(estimates: Sequence[Estimate], titles: Mapping[str, str]) -> list[list[str]]:
    """Returns a header and a row for each metric and subgroup that has any of the statistics in ``titles``."""
    rows: dict[tuple[str, ...], dict[str, str]] = {}
    for estimate in (estimate for estimate in estimates if estimate.statistic in titles):
        key = (estimate.metric, estimate.subgroup or "all", f"{estimate.examples:,}")
        rows.setdefault(key, {})[estimate.statistic] = estimate.format()
    body = ([*key, *(cells.get(statistic, "–") for statistic in titles)] for key, cells in rows.items())
    return [["metric", "subgroup", "examples", *titles.values()], *body]


def estimate_lines(record: Record) -> Iterator[str]:
    """Yields an evaluation job's results for the console, unless its table by silo has all of them."""
    rows = tabulate_estimates(list_estimates(record), {VALUE: "value (95% CI)"})
    if len(rows) > 1 and (record.subgroups or not record.by_silo):
        yield from (f"  {line}" for line in format_table(rows))
    yield from explain_gaps(record)


def describe_silos(results: SiloResults) -> str:
    """Returns text like ``4 silos`` or ``3 of 4 silos``."""
    listed = results.silos + results.missing
    return f"{results.silos}{f' of {listed}' if results.missing else ''} silo{'s' * (listed != 1)}"
