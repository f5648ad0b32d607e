"""Lists the test silos' estimates with their intervals, overall, by subgroup and by silo."""

from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from umbel.aggregation.digits import count_decimals
from umbel.common.console_table import format_table
from umbel.common.contracts.subgroup_levels import label_row
from umbel.report.metric_notes import CLIPPED
from umbel.report.records import Record, SiloResults
from umbel.sdk.metric_kinds import calibration
from umbel.sdk.metric_kinds.intervals import DECIMALS, locate_leading_digit
from umbel.sdk.metric_kinds.score_groups import SECRET_LOST

VALUE = "value"
TITLES = {
    calibration.SLOPE: "calibration slope",
    calibration.INTERCEPT: "calibration intercept",
    calibration.OBSERVED_EXPECTED: "observed / expected",
    calibration.BRIER: "Brier score",
}
ONE_GROUP = (
    "is in no curve or calibration plot: it has too few examples of one outcome, or too few different scores, for "
    "spec.privacy.minExamples"
)
NO_SECRET = (
    "is in no curve or calibration plot: the server's state has lost the secret of their noise; run a new job to get "
    "them"
)

Result = tuple[str, str, Mapping[str, Any]]  # a metric, a subgroup or a silo, and the published numbers


class Estimate(NamedTuple):
    """One row of estimates.csv. ``subgroup`` is empty for all examples, and ``examples`` is None if hidden."""

    metric: str
    statistic: str
    subgroup: str
    examples: int | None
    value: float
    low: float | None = None
    high: float | None = None

    def format(self, *, is_partial: bool = False) -> str:
        """Returns text like ``0.863 (0.839 to 0.887)``, with more decimals if a small mean needs them."""
        if self.low is None or self.high is None:
            return f"{self.value:.4g}"
        decimals = choose_decimals(self.value, (self.low, self.high), is_partial=is_partial)
        return f"{self.value:z.{decimals}f} ({self.low:z.{decimals}f} to {self.high:z.{decimals}f})"


def choose_decimals(value: float, interval: Sequence[float], *, is_partial: bool) -> int:
    """Returns how many decimals of an interval are accurate. A t interval's half-width has two significant digits."""
    low, high = interval
    leading = locate_leading_digit(high / 2 - low / 2 or low)
    if is_partial:  # rounding can have widened the interval to the next power of ten
        is_enough = all(round(number, leading) == number for number in (value, low, high))
        return max(0, leading if is_enough else leading + 1) if low < high else DECIMALS
    decimals = DECIMALS if all(round(end, DECIMALS) == end for end in interval) else leading + 1
    # The gate leaves three digits, and zeros after them would not be accurate.
    largest = max(interval, key=abs)
    published = max(leading, count_decimals(largest))
    return max(0, min(decimals, published) if round(largest, published) == largest else decimals)


def format_count(count: int | None) -> str:
    return "–" if count is None else f"{count:,}"


def get_overall(record: Record) -> SiloResults | None:
    """Returns the test silos' pooled results, or the published ones of an evaluation job's only silo."""
    pooled = record.external
    if pooled and record.is_of_evaluation_job and not (pooled.metrics or pooled.missing) and len(record.by_silo) == 1:
        return next(iter(record.by_silo.values()))
    return pooled


def _collect_numbers(results: SiloResults, name: str) -> dict[str, Any]:
    """Returns a metric's published numbers, in the form of a subgroup's row."""
    numbers = {"examples": results.count_examples(name), VALUE: results.metrics[name]}
    return {**results.pooled.get(name, {}), **numbers, "interval": results.intervals.get(name, ())}


def _list_results(record: Record) -> Iterator[Result]:
    """Yields each overall value and each row of subgroups."""
    overall = get_overall(record)
    if overall is None:
        return
    for name in overall.metrics:
        yield name, "", _collect_numbers(overall, name)
        for variable, published in record.subgroups.items():
            for row in published.get("rows", ()):
                if name in row["metrics"]:
                    yield name, label_row(variable, row["levels"]), row["metrics"][name]


def _list_silo_results(record: Record) -> Iterator[Result]:
    for name in sorted({name for own in record.test_silos.values() for name in own.metrics}):
        for silo, own in record.test_silos.items():
            if name in own.metrics:
                yield name, silo, _collect_numbers(own, name)


def _to_estimates(results: Iterator[Result]) -> list[Estimate]:
    return [
        Estimate(name, statistic, part, result["examples"], numbers[VALUE], *numbers.get("interval", ()))
        for name, part, result in results
        for statistic, numbers in {VALUE: result, **result.get("statistics", {})}.items()
        if VALUE in numbers
    ]


def list_estimates(record: Record) -> list[Estimate]:
    return _to_estimates(_list_results(record))


def list_silo_estimates(record: Record) -> list[Estimate]:
    """Returns each test silo's own estimates, with the silo's name in place of a subgroup."""
    return _to_estimates(_list_silo_results(record))


def list_partial(record: Record) -> Collection[str]:
    """Returns the partial metrics among those of `list_estimates`."""
    overall = get_overall(record)
    return overall.partial if overall else ()


def explain_gaps(record: Record) -> Iterator[str]:
    """Yields why a subgroup variable, a statistic or a curve is missing, or a row is clipped or lacks labels."""
    for variable, published in record.subgroups.items():
        if "withheld" in published:
            yield f"results by {variable} are withheld: {published['withheld']}"
    reported_reasons = set()
    results = list(_list_results(record))
    if all(own is not get_overall(record) for own in record.test_silos.values()):
        # Their other details are among the caveats.
        results += _list_undefined_by_silo(record)
    for name, subgroup, result in results:
        place = f"{name} in {subgroup}" if subgroup else name
        titles_by_reason: dict[str, list[str]] = {}
        for statistic, numbers in result.get("statistics", {}).items():
            if "undefined" in numbers and (name, numbers["undefined"]) not in reported_reasons:
                titles_by_reason.setdefault(numbers["undefined"], []).append(TITLES[statistic])
        for reason, titles in titles_by_reason.items():
            reported_reasons.add((place, reason))
            yield f"{place} has no {'calibration' if len(titles) == len(TITLES) else ' or '.join(titles)}: {reason}"
        if not subgroup and len(result.get("groups", ())) == 1:
            yield f"{name} {NO_SECRET if SECRET_LOST in result else ONE_GROUP}"
        if subgroup and result.get("clipped"):
            yield f"{place} {CLIPPED}"
        if subgroup and result.get("omittedLabels"):
            yield f"{place} excludes {result['omittedLabels']} of {result['labels']} labels"


def _list_undefined_by_silo(record: Record) -> Iterator[Result]:
    """Yields each undefined statistic once, for all the silos that lack it for the same reason."""
    silos: dict[tuple[str, tuple[tuple[str, str], ...]], list[str]] = {}
    for name, silo, numbers in _list_silo_results(record):
        statistics = numbers.get("statistics", {})
        reasons = tuple((key, found["undefined"]) for key, found in statistics.items() if "undefined" in found)
        silos.setdefault((name, reasons), []).append(silo)
    for (name, reasons), same in silos.items():
        yield name, ", ".join(same), {"statistics": {key: {"undefined": reason} for key, reason in reasons}}


def tabulate_estimates(record: Record, titles: Mapping[str, str]) -> list[list[str]]:
    """Returns a header and a row for each metric and subgroup that has any of the statistics in ``titles``."""
    partial = list_partial(record)
    rows: dict[tuple[str, ...], dict[str, str]] = {}
    for estimate in (estimate for estimate in list_estimates(record) if estimate.statistic in titles):
        key = (estimate.metric, estimate.subgroup or "all", format_count(estimate.examples))
        rows.setdefault(key, {})[estimate.statistic] = estimate.format(is_partial=estimate.metric in partial)
    body = ([*key, *(cells.get(statistic, "–") for statistic in titles)] for key, cells in rows.items())
    return [["metric", "subgroup", "examples", *titles.values()], *body]


def estimate_lines(record: Record) -> Iterator[str]:
    """Yields an evaluation job's results for the console, unless its table by silo has all of them."""
    rows = tabulate_estimates(record, {VALUE: "value (95% CI)"})
    if len(rows) > 1 and (record.subgroups or not record.by_silo):
        yield from (f"  {line}" for line in format_table(rows))
    yield from explain_gaps(record)


def describe_silos(results: SiloResults) -> str:
    """Returns text like ``4 silos`` or ``3 of 4 silos``."""
    listed = results.silos + results.missing
    return f"{results.silos}{f' of {listed}' if results.missing else ''} silo{'s' * (listed != 1)}"
