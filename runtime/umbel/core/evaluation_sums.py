"""Sorts the silos' evaluations of one model: those of the training silos, those of the test silos, and each by name.

A test silo is a study's external validation. Its metrics are never pooled with the training silos', so they cannot
choose the best model or stop the job.

With results by silo, a pooled value less the published ones would reveal whatever was withheld. So a value of too few
examples does not enter a pooled value either. A silo with a rare class does enter it, since choosing silos by their
outcomes would bias it. Its counts are protected by withholding those of a second silo. That includes its AUC and
average precision, whose values and intervals tell how many examples each class has.

That is complementary suppression. If silo A withholds its 2 positives, then 50 in all, 30 in B and 18 in C would reveal
them. So the smaller one of B and C withholds its count too.

A test silo's calibration is withheld if its scores have few levels, since it could be solved for the outcomes at each
level. That does not depend on the counts, so no other silo's table can be solved and subtracted from the pooled one.

The test silos' results then pass through `umbel.aggregation.partial_metrics`, and all results through the gate.
"""

import math
from collections.abc import Callable, Iterable, Mapping
from copy import deepcopy
from dataclasses import replace
from functools import cached_property
from itertools import chain
from typing import TYPE_CHECKING, Any

from umbel.aggregation.metric_total import MetricTotal, without_figures
from umbel.aggregation.partial_metrics import can_be_partial, coarsen_evaluation, find_close_counts, hide_own_counts
from umbel.aggregation.release import BELOW_MIN_EXAMPLES, Floors, Reducer, ReleasedMetrics, Releaser
from umbel.aggregation.subgroup_rows import LevelCensus, plan_rows, publish_rows
from umbel.common.contracts.gain_baselines import BaselineMetrics
from umbel.common.contracts.subgroup_levels import with_missing
from umbel.sdk.metric_kinds.calibration import withhold_calibration
from umbel.sdk.metric_kinds.registry import get_kind

if TYPE_CHECKING:  # a client imports this module, and starts without pydantic
    from umbel.job import FederatedJob

# The AUC and the four calibration statistics, with their intervals, are ten equations. Five levels have ten counts.
FEW_LEVELS = 5
SOLVABLE = f"with {FEW_LEVELS} or fewer different scores, a silo's calibration could reveal the outcomes at each score"


class EvaluationSums:
    """The sums of one evaluation. Read its results only after the last silo has been added.

    Attributes:
        training: The pooled sums of the training silos.
        test: Those of the test silos.
    """

    def __init__(self, job: FederatedJob, new_reducer: Callable[[], Reducer]) -> None:
        self.training = new_reducer()
        self._spec = job.spec
        self._test_silos = job.spec.test_silos
        self._new_reducer = new_reducer
        self.test = new_reducer()
        self.test.subgroups = with_missing(job.spec.results.subgroups)
        self._by_silo: dict[str, dict[str, Any]] = {}
        self._class_metrics: set[str] = set()  # the metrics that tell how many examples a class has
        self._withheld: set[tuple[str, str]] = set()  # (role, metric) if a silo has it withheld for a rare class

    def add(self, silo: str, examples: int, metrics: Mapping[str, float]) -> None:
        is_test = silo in self._test_silos
        pooled = self.test if is_test else self.training
        if self._spec.results.by_silo:
            silo_sums = self._new_reducer()
            min_examples = self._spec.privacy.min_examples
            silo_sums.add(examples, metrics)
            small = {name for name, total in silo_sums.sums.items() if total.members and _is_small(total, min_examples)}
            pooled.dropped[BELOW_MIN_EXAMPLES] += len(small)
            metrics = {name: value for name, value in metrics.items() if name not in small}
            role = "Evaluate" if is_test else "Train"
            rare = _find_rare_class_metrics(silo_sums, min_examples)
            if is_test:
                rare |= _find_rare_predictions(silo_sums, min_examples)
            released = self._release(silo_sums, rare, min_cohort=1)
            self._by_silo[silo] = {"role": role, **_summarize(released, silo_sums)}
            if is_test:
                details = {name: _select_details(silo_sums.sums[name], full) for name, full in released.pooled.items()}
                if len(self._spec.silos) > 1:  # otherwise its results stand for the pooled ones
                    details = _without_counts(details)
                self._by_silo[silo] |= {"kinds": _get_kinds(released, silo_sums), "pooled": details}
            self._class_metrics |= find_class_metrics(silo_sums)
            self._withheld |= {(role, name) for name in rare - small}
        pooled.add(examples, metrics)

    def take_unmasked(self, sums: Reducer) -> None:
        """Takes the secure sum in place of the silos' reports, which have no metrics then."""
        if self._spec.only_evaluates:
            self.test = sums
        else:
            self.training = sums

    def by_silo(self) -> dict[str, dict[str, Any]]:
        """Returns each silo's results, by its name; {} unless the job asks for them."""
        return deepcopy(self._published["bySilo"])

    def external(self) -> dict[str, Any]:
        """Returns how many test silos have evaluated and are missing, with their pooled results; {} without any."""
        return self._published["external"]

    def subgroups(self) -> dict[str, Any]:
        """Returns the rows of each variable of spec.results.subgroups, or why it is withheld."""
        return self._published["subgroups"]

    @cached_property
    def _published(self) -> dict[str, dict[str, Any]]:
        by_silo = self._suppress_by_silo()
        return coarsen_evaluation(
            {"bySilo": by_silo, "external": self._summarize_external(), "subgroups": self._merge_subgroups(by_silo)}
        )

    def _suppress_by_silo(self) -> dict[str, dict[str, Any]]:
        """Returns each silo's results after complementary suppression."""
        results = deepcopy(dict(sorted(self._by_silo.items())))
        for silo in self._choose_complementary_silos():
            for table in ("metrics", "intervals", "kinds", "pooled"):
                for name in self._class_metrics:
                    results[silo].get(table, {}).pop(name, None)
        return results

    def _choose_complementary_silos(self) -> set[str]:
        """For each metric that one silo has withheld, returns the smallest silo of that role that would show it."""
        chosen = set()
        for role, name in self._withheld:
            peers = {silo: result for silo, result in self._by_silo.items() if result["role"] == role}
            showing = [(result["examples"], silo) for silo, result in peers.items() if name in result["metrics"]]
            # Below minCohort no pooled value is published, so there is nothing to subtract from.
            if showing and len(peers) >= self._spec.privacy.min_cohort:
                _, smallest = min(showing)
                chosen.add(smallest)
        return chosen

    @cached_property
    def exact_external(self) -> ReleasedMetrics:
        """The test silos' pooled metrics that pass the thresholds."""
        rare = _find_rare_class_metrics(self.test, self._spec.privacy.min_examples)
        return self._release(self.test, rare, min_cohort=self._spec.privacy.min_cohort)

    def _summarize_external(self) -> dict[str, Any]:
        if not self._test_silos:
            return {}
        sums = self.test
        released = self.exact_external
        results = {"silos": sums.members, "missing": len(self._test_silos) - sums.members, **_summarize(released, sums)}
        if released.values:
            results["kinds"] = _get_kinds(released, sums)
        optional = {"pooled": dict(released.pooled), "omitted": _count_omitted(sums, released.values)}
        return results | {key: value for key, value in optional.items() if value}

    def count_omitted_training_silos(self, released: ReleasedMetrics) -> dict[str, int]:
        """Returns how many training silos each pooled value omits, where a threshold can have left silos out."""
        if self._spec.results.by_silo:
            return _count_omitted(self.training, released.values)
        names = [name for name in released.pooled if get_kind(*self.training.sums[name].kinds).omits_silos]
        return _count_omitted(self.training, names)

    def _merge_subgroups(self, by_silo: Mapping[str, Mapping[str, Any]]) -> dict[str, Any]:
        spec = self._spec
        if not (spec.results.subgroups and self.test.members):
            return {}
        sums = self.test
        min_cohort = spec.privacy.min_cohort
        published: Iterable[str] = self.exact_external.values
        is_one_silo = spec.results.by_silo and len(spec.silos) == 1  # it has consented to results under its name
        if is_one_silo:
            min_cohort = 1
            published = [name for result in by_silo.values() for name in result["metrics"]]
        plans = sums.row_plans
        if plans is None:
            # These are the metrics that a secure sum would have had, so that both publish the same rows.
            censuses = {
                name: LevelCensus.of(total)
                for name, total in sums.sums.items()
                if total.kind and total.members >= min_cohort and name not in sums.unusable
            }
            plans = plan_rows(with_missing(spec.results.subgroups), censuses, min_cohort=min_cohort)
        totals = {name: sums.sums[name] for name in published}
        variables = {
            variable: publish_rows(variable, plan, totals, sums.ranges, spec.privacy.min_examples)
            for variable, plan in plans.items()
        }
        if is_one_silo:
            for row in chain.from_iterable(variable.get("rows", ()) for variable in variables.values()):
                row["metrics"] = {name: _withhold_solvable(totals[name], own) for name, own in row["metrics"].items()}
        return variables

    def _release(self, sums: Reducer, rare: set[str], *, min_cohort: int) -> ReleasedMetrics:
        """Returns what may be published of the test silos, or of a single silo, without the ``rare`` metrics."""
        min_examples = self._spec.privacy.min_examples
        # The round engine evaluates a model only once, so the releaser need not remember earlier releases.
        releaser = Releaser(sums.ranges, Floors(min_cohort, min_examples), at_test_silos=True)
        released = releaser.release("evaluate", 0, sums)
        rare = rare & released.values.keys()
        coverage = {
            name: sums.sums[name].describe_coverage(sums.examples, silos=sums.members, min_count=min_examples)
            for name in released.pooled.keys() - rare
        }
        pooled = {name: {**details, **coverage[name]} for name, details in released.pooled.items() if name not in rare}
        values = {name: value for name, value in released.values.items() if name not in rare}
        partial_counts = {
            name: sums.sums[name].examples
            for name in values
            if sums.sums[name].examples < sums.examples and can_be_partial(*sums.sums[name].kinds)
        }
        return replace(
            released,
            values=values,
            pooled=hide_own_counts(pooled, find_close_counts(partial_counts, min_examples)),
            reasons={**released.reasons, **dict.fromkeys(rare, BELOW_MIN_EXAMPLES)},
        )


def _is_small(total: MetricTotal, min_examples: int) -> bool:
    """Whether a silo's metric rests on too few examples. These may be fewer than the silo has evaluated."""
    return total.examples < min_examples or bool(total.kind and total.kind.has_few_values(total.cells, min_examples))


def _summarize(released: ReleasedMetrics, sums: Reducer) -> dict[str, Any]:
    """Returns the values with their confidence intervals, as the record stores them."""
    intervals = {}
    for name, value in released.values.items():
        if interval := sums.sums[name].choose_interval(name, value, released.pooled.get(name, {})):
            intervals[name] = interval
    return {"examples": released.examples, "metrics": released.values, "intervals": intervals}


def _select_details(total: MetricTotal, details: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the details of a metric that a test silo publishes under its name."""
    return _withhold_solvable(total, without_figures(details))


def _withhold_solvable(total: MetricTotal, details: dict[str, Any]) -> dict[str, Any]:
    if "statistics" in details and len(_count_by_score(total)) <= FEW_LEVELS:
        return details | {"statistics": withhold_calibration(details["statistics"], SOLVABLE)}
    return details


def _count_by_score(total: MetricTotal) -> list[int]:
    return total.kind.count_by_score(total.cells) if total.kind else []


def _find_rare_predictions(sums: Reducer, min_examples: int) -> set[str]:
    """Returns the areas of two-level scores with a rare level. Like a precision, they tell that level's outcomes."""
    counts = {name: _count_by_score(total) for name, total in sums.sums.items()}
    return {name for name, levels in counts.items() if len(levels) == 2 and min(levels) < min_examples}


def _without_counts(details: Mapping[str, Mapping[str, Any]]) -> dict[str, dict[str, Any]]:
    """Removes a silo's counts of examples and labels. Subtracted from the pooled ones, they could give a hidden one."""
    return {
        name: {key: value for key, value in found.items() if key not in ("labels", "omittedLabels")}
        for name, found in hide_own_counts(details, details.keys()).items()
    }


def _get_kinds(released: ReleasedMetrics, sums: Reducer) -> dict[str, str]:
    return {name: next(iter(sums.sums[name].kinds)) for name in released.values}


def _count_omitted(sums: Reducer, names: Iterable[str]) -> dict[str, int]:
    """Returns how many of the silos that have evaluated are not behind each metric, unless all are."""
    return {name: omitted for name in names if (omitted := sums.members - sums.sums[name].members)}


def describe_evaluation(data: str, examples: int, metrics: Mapping[str, float], min_examples: int) -> BaselineMetrics:
    """Returns one silo's finite values, and those that a table by silo would withhold; none for a threshold of 0."""
    sums = Reducer(dict.fromkeys(metrics, (-math.inf, math.inf)))
    if min_examples:
        sums.add(examples, metrics)
    small = {name for name, total in sums.sums.items() if _is_small(total, min_examples)}
    finite = {name: float(value) for name, value in metrics.items() if math.isfinite(value)}
    return BaselineMetrics(data, examples, finite, sorted(small | _find_rare_class_metrics(sums, min_examples)))


def find_class_metrics(sums: Reducer) -> set[str]:
    """Returns the metrics that reveal how many examples a class has."""
    return {name for name, total in sums.sums.items() if total.kind and total.kind.has_classes}


def _find_rare_class_metrics(sums: Reducer, min_examples: int) -> set[str]:
    """Returns the metrics to withhold. Those of a confusion matrix follow from each other, so they go together."""
    kinds = {name: total.kind for name, total in sums.sums.items() if total.kind}
    rare = {name for name, kind in kinds.items() if kind.has_rare_class(sums.sums[name].cells, min_examples)}
    families = {kinds[name].family for name in rare}
    return rare | {name for name, kind in kinds.items() if kind.family and kind.family in families}
