"""Coarsens the results of test silos, so that subtracting two metrics does not reveal a patient's outcome.

A metric is *partial* if it covers fewer than all evaluated examples. Its class counts, subtracted from those of a
complete metric, would be the outcomes of the other patients, and so would the counts that follow from exact digits.
So it keeps only a rounded value and interval, unless the gate withholds it. Metrics that count pairs are partial only
by silo. Pooled, they have their own rules.

The functions take and return parts of a round's record as JSON, so that they also apply to the stored records of
earlier releases.
"""

import math
from collections.abc import Collection, Mapping, Sequence
from typing import Any

from umbel.aggregation.digits import round_value
from umbel.aggregation.metric_total import CAVEATS, FEWER_EXAMPLES, OWN_COUNT, accuracy_interval
from umbel.sdk.metric_kinds.base import Details
from umbel.sdk.metric_kinds.intervals import DECIMALS, locate_leading_digit, round_to_two_digits
from umbel.sdk.metric_kinds.registry import PLAIN, find_kind
from umbel.sdk.pooled import MEAN

PARTIAL = "partial"  # in the results of a silo or of all test silos: the names of the partial metrics

Json = Mapping[str, Any]


def coarsen_evaluation(record: Json) -> dict[str, Any]:
    """Returns the record with its ``external``, ``bySilo`` and ``subgroups`` as they may be published.

    Results that already list their partial metrics are not rounded again.
    """
    external = record.get("external") or {}
    by_silo = record.get("bySilo") or {}
    subgroups = record.get("subgroups") or {}
    # Subgroups split the pooled results, or those of a job's only silo.
    overall = next(iter(by_silo.values())) if len(by_silo) == 1 and not external.get("metrics") else external
    by_count = _find_partial(overall)
    by_rows = _find_partial_in_rows(overall, subgroups)
    partial = by_count | by_rows
    coarsened = dict(record)
    if external:
        coarsened["external"] = _coarsen_results(external, partial, external.get("kinds", {}))
    if subgroups and PARTIAL not in overall:
        kinds = overall.get("kinds", {})
        coarsened["subgroups"] = {name: _coarsen_rows(rows, partial, kinds) for name, rows in subgroups.items()}
    if by_silo:
        coarsened["bySilo"] = dict(by_silo)
    for silo, own in by_silo.items():
        if own.get("role", "Evaluate") != "Evaluate":
            continue
        if "kinds" in own:
            # The rows do not show which silo lacks examples, and neither does the count of a silo with pixels.
            uncounted = {name for name, details in own.get("pooled", {}).items() if details.get("moreValues")}
            names = _find_incomplete(own) | (by_rows - by_count) | (by_rows & uncounted)
            kinds = own["kinds"]
        else:
            # Release 0.9 stored the kind and the coverage only of pooled values, so any other value may be partial.
            unpooled = own["metrics"].keys() - external.get("metrics", {}).keys()
            names = partial | _find_incomplete(external) | unpooled
            kinds = {name: MEAN for name in unpooled if _has_t_interval(own, name)} | external.get("kinds", {})
        coarsened["bySilo"][silo] = _coarsen_results(own, names | (partial if len(by_silo) == 1 else set()), kinds)
    return coarsened


def coarsen_stored_evaluation(record: Json) -> dict[str, Any]:
    """Like `coarsen_evaluation`, for the record of any release. A record that has passed the gate stays as it is."""

    def hide_counts(results: Json) -> Json:
        if PARTIAL in results or "pooled" not in results:
            return results
        counts = {name: details[OWN_COUNT] for name, details in results["pooled"].items() if OWN_COUNT in details}
        # The record does not have spec.privacy.minExamples, so any difference may be too small.
        return {**results, "pooled": hide_own_counts(results["pooled"], find_close_counts(counts, math.inf))}

    checked = dict(record)
    if record.get("external"):
        checked["external"] = hide_counts(record["external"])
    if record.get("bySilo"):
        checked["bySilo"] = {silo: hide_counts(own) for silo, own in record["bySilo"].items()}
    return _round_stored_numbers(coarsen_evaluation(checked))


def _round_stored_numbers(record: dict[str, Any]) -> dict[str, Any]:
    """Rounds the test silos' rank statistics and mean risks, of which release 0.9 stored all digits."""
    by_silo = record.get("bySilo") or {}
    tested = [record.get("external") or {}, *by_silo.values()]
    kinds = {name: kind for results in tested for name, kind in results.get("kinds", {}).items()}

    def round_rank(name: str, value: float) -> float:
        return value if value == round_value(value) else _round_rank_statistic(kinds.get(name, PLAIN), value)

    def round_results(results: Json) -> Json:
        if results.get("role", "Evaluate") != "Evaluate":
            return results
        pooled = {name: _round_mean_risks(details) for name, details in results.get("pooled", {}).items()}
        values = {name: round_rank(name, value) for name, value in results["metrics"].items()}
        return {**results, "metrics": values, **({"pooled": pooled} if pooled else {})}

    def round_row(row: Json) -> Json:
        metrics = {name: {**own, "value": round_rank(name, own["value"])} for name, own in row["metrics"].items()}
        return {**row, "metrics": metrics}

    rounded = {
        "external": record.get("external") and round_results(record["external"]),
        "bySilo": {silo: round_results(own) for silo, own in by_silo.items()},
        "subgroups": {
            variable: {"rows": list(map(round_row, published["rows"]))} if "rows" in published else published
            for variable, published in (record.get("subgroups") or {}).items()
        },
    }
    return record | {key: part for key, part in rounded.items() if part}


def find_close_counts(counts: Mapping[str, int], min_examples: float) -> set[str]:
    """Returns the metrics whose count differs from another's by less than ``min_examples``, without being equal."""
    return {name for name, own in counts.items() if any(0 < abs(own - n) < min_examples for n in counts.values())}


def hide_own_counts(pooled: Mapping[str, Json], names: Collection[str]) -> dict[str, Json]:
    """Returns the details of all metrics. Those in ``names`` say only that they have fewer examples, if they do."""

    def hide(details: Json) -> Json:
        return {key: value for key, value in details.items() if key != OWN_COUNT} | {FEWER_EXAMPLES: True}

    return {name: hide(found) if name in names and OWN_COUNT in found else found for name, found in pooled.items()}


def can_be_partial(kind_name: str) -> bool:
    kind = find_kind(kind_name)
    return kind is None or kind.is_additive


def _has_t_interval(results: Json, name: str) -> bool:
    """Whether a metric is a mean. The limits of all other kinds are stored with three decimals."""
    return any(round(end, DECIMALS) != end for end in results["intervals"].get(name, ()))


def _find_incomplete(results: Json) -> set[str]:
    """Returns the metrics of any kind whose details say that examples lack a value."""
    return {name for name, details in results.get("pooled", {}).items() if {OWN_COUNT, FEWER_EXAMPLES} & {*details}}


def _find_partial(results: Json) -> set[str]:
    names = _find_incomplete(results) | set(results.get("omitted", ()))
    return {name for name in names if can_be_partial(results.get("kinds", {}).get(name, PLAIN))}


def _find_partial_in_rows(overall: Json, subgroups: Json) -> set[str]:
    """Returns the metrics whose rows lack examples. Only rows show that for a metric with many values per example."""
    names = set()
    for published in subgroups.values():
        rows = [row["metrics"] for row in published.get("rows", ())]
        for name in rows[0] if rows else ():
            if sum(row[name]["examples"] or 0 for row in rows) < (overall.get("examples") or 0):
                names.add(name)
    return names


def _coarsen_results(results: Json, partial: Collection[str], kinds: Mapping[str, str]) -> Json:
    """Coarsens the results of one test silo, or the pooled ones."""
    if PARTIAL in results:
        return results
    values = dict(results["metrics"])
    intervals = dict(results["intervals"])
    pooled = dict(results.get("pooled", {}))
    for name in values.keys() & partial:
        values[name], interval = _round_partial(name, kinds.get(name, PLAIN), values[name], intervals.get(name, ()))
        if interval:
            intervals[name] = interval
        if name in pooled:
            pooled[name] = _keep_caveats(pooled[name]) | ({"interval": interval} if interval else {})
    optional = {"pooled": pooled, PARTIAL: sorted(name for name in values if name in partial)}
    coarsened = {**results, "metrics": values, "intervals": intervals}
    return coarsened | {key: content for key, content in optional.items() if content}


def _coarsen_rows(published: Json, partial: Collection[str], kinds: Mapping[str, str]) -> Json:
    """Coarsens the rows of one subgroup variable."""

    def coarsen(name: str, numbers: Json) -> Json:
        kind = kinds.get(name, PLAIN)
        if name not in partial:
            return numbers
        value, interval = _round_partial(name, kind, numbers["value"], numbers.get("interval", ()))
        return {"examples": None, "value": value, **_keep_caveats(numbers)} | (
            {"interval": interval} if interval else {}
        )

    if "rows" not in published:
        return published
    rows = [
        {**row, "metrics": {name: coarsen(name, numbers) for name, numbers in row["metrics"].items()}}
        for row in published["rows"]
    ]
    return {**published, "rows": rows}


def _keep_caveats(details: Json) -> Details:
    return {key: value for key, value in details.items() if key in (*CAVEATS, "coarse")}


def _round_mean_risks(details: Json) -> Json:
    if "groups" not in details:
        return details
    groups = [[*counts, risk and round_to_two_digits(risk)] for *counts, risk in details["groups"]]
    return {**details, "groups": groups}


def _round_rank_statistic(kind_name: str, value: float) -> float:
    kind = find_kind(kind_name)
    return round(value, DECIMALS) + 0.0 if kind and kind.is_rank_statistic else value


def _round_partial(name: str, kind_name: str, value: float, interval: Sequence[float]) -> tuple[float, list[float]]:
    """Rounds to the leading digit of the interval's half-width, or to two significant digits without an interval."""
    if not interval:
        return _round_rank_statistic(kind_name, round_to_two_digits(value)), []
    low, high = interval
    half_width = high / 2 - low / 2
    decimals = locate_leading_digit(half_width) if half_width else DECIMALS
    if kind_name == MEAN and not accuracy_interval(name, value, examples=1):
        # Rounding each limit by itself would narrow down the exact mean, which lies in their middle.
        center = round(value, decimals) + 0.0
        half_width = round(half_width, decimals)
        return center, [round(center + sign * half_width, decimals) + 0.0 for sign in (-1, 1)]
    value, low, high = (round(number, min(decimals, DECIMALS)) + 0.0 for number in (value, low, high))
    return value, [low, high]
