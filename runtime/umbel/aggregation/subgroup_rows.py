"""Merges the levels of each subgroup variable into rows that may be published.

Small levels are merged and never suppressed, so subtracting the rows from the overall value leaves nothing. The first
pass needs only counts of silos. Under secure aggregation the silos run it themselves, on the census, so that the server
gets no sum of a level that only one of them has. The second pass runs at the server, on the counts of examples.
"""

from collections.abc import Mapping, Sequence
from itertools import chain
from typing import Any, NamedTuple

from umbel.aggregation.metric_total import MetricTotal, without_figures
from umbel.common.contracts.subgroup_levels import Subgroups
from umbel.common.merging_runs import merge_runs

NO_METRIC = "no metric with this variable has a published overall value"
NOT_EVERYWHERE = "only some silos have split a metric by this variable"
TOO_FEW_SILOS = "fewer than two of its levels occur in spec.privacy.minCohort silos"
AFTER_DROPOUTS = ", besides the silos that spec.rounds.quorum allows to drop out"
TOO_FEW_EXAMPLES = "its levels do not make two rows with spec.privacy.minExamples examples, and as many of each class"

Row = Sequence[str]  # levels


class LevelCensus(NamedTuple):
    """How many silos have a metric at all, with each variable, and with each (variable, level)."""

    silos: int
    variables: Mapping[str, int]
    levels: Mapping[tuple[str, str], int]

    @classmethod
    def of(cls, total: MetricTotal) -> LevelCensus:
        return cls(total.members, total.variables, {key: level.members for key, level in total.levels.items()})


class RowPlan(NamedTuple):
    """The result of the first pass for one variable: the ``rows`` that its ``metrics`` share, or why it has none."""

    metrics: Sequence[str] = ()
    rows: Sequence[Row] = ()
    withheld: str = ""


def plan_rows(
    subgroups: Subgroups, censuses: Mapping[str, LevelCensus], *, min_cohort: int, max_dropouts: int = 0
) -> dict[str, RowPlan]:
    """Runs the first pass: for each metric, a row needs a level that ``min_cohort`` silos have after any dropouts."""

    def plan_variable(variable: str) -> RowPlan:
        metrics = {name: census for name, census in sorted(censuses.items()) if census.variables.get(variable)}
        if not metrics:
            return RowPlan(withheld=NO_METRIC)
        if any(census.variables[variable] != census.silos for census in metrics.values()):
            return RowPlan(withheld=NOT_EVERYWHERE)
        counts = [census.levels for census in metrics.values()]
        levels = [level for level in subgroups[variable] if any(count.get((variable, level)) for count in counts)]
        silos = [[count.get((variable, level), 0) for level in levels] for count in counts]
        runs = merge_runs(len(levels), lambda run: all(max(line[run]) - max_dropouts >= min_cohort for line in silos))
        if len(runs) < 2:
            return RowPlan(withheld=TOO_FEW_SILOS + AFTER_DROPOUTS * bool(max_dropouts))
        return RowPlan(list(metrics), [levels[run] for run in runs])

    return {variable: plan_variable(variable) for variable in subgroups}


def publish_rows(
    variable: str,
    plan: RowPlan,
    published: Mapping[str, MetricTotal],
    ranges: Mapping[str, tuple[float, float]],
    min_examples: int,
) -> dict[str, Any]:
    """Runs the second pass, and returns the variable's ``rows`` for the record, or why it is ``withheld``.

    Args:
        published: The totals of the metrics whose overall values are published.
    """
    totals = {name: published[name] for name in plan.metrics if name in published}
    if not totals:
        return {"withheld": plan.withheld or NO_METRIC}

    def merge(run: slice) -> dict[str, MetricTotal]:
        return {name: total.merge_levels(variable, chain(*plan.rows[run])) for name, total in totals.items()}

    runs = merge_runs(len(plan.rows), lambda run: all(_is_large(row, min_examples) for row in merge(run).values()))
    if len(runs) < 2:
        return {"withheld": TOO_FEW_EXAMPLES}
    rows = []
    for run in runs:
        metrics = {name: _describe(name, row, ranges[name], min_examples) for name, row in merge(run).items()}
        rows.append({"levels": list(chain(*plan.rows[run])), "metrics": metrics})
    return {"rows": rows}


def _is_large(row: MetricTotal, min_examples: int) -> bool:
    return row.examples >= min_examples and row.kind is not None and row.kind.fills_subgroup(row.cells, min_examples)


def _describe(name: str, row: MetricTotal, limits: tuple[float, float], min_examples: int) -> dict[str, Any]:
    """Returns a row's estimates. It has no curves, whose groups could differ from the overall ones by one patient."""
    details = row.details(min_examples, at_test_silos=True, limits=limits)
    value = row.value(*limits)
    shown = {"examples": row.examples, "value": value, **without_figures(details)}
    if interval := row.choose_interval(name, value, details):
        shown["interval"] = interval
    return shown
