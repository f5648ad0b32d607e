"""Sorts the silos' evaluations of one model: those of the training silos, those of the test silos, and each by name.

A test silo is a study's external validation. Its metrics are never pooled with the training silos', so they cannot
choose the best model or stop the job.

With results by silo, a pooled value less the published ones would reveal whatever was withheld. So a value of too few
examples does not enter a pooled value either. A silo with a rare class does enter it, since choosing silos by their
outcomes would bias it. Its counts are protected by withholding those of a second silo. That includes its AUC and
average precision, whose values and intervals tell how many examples each class has.

That is complementary suppression. If silo A withholds its 2 positives, then 50 in all, 30 in B and 18 in C would reveal
them. So the smaller one of B and C withholds its count too.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from copy import deepcopy
from typing import TYPE_CHECKING, Any

from umbel.aggregation.details import has_rare_class, wilson
from umbel.aggregation.release import BELOW_MIN_EXAMPLES, Floors, Reducer, Releaser
from umbel.common.baselines import BaselineMetrics
from umbel.privacy.counts import ACCURACY
from umbel.sdk.pooled import BY_CLASS, CONCORDANCE, CURVES

if TYPE_CHECKING:  # a client imports this module, and starts without pydantic
    from umbel.job import FederatedJob


class EvaluationSums:
    """The sums of one evaluation. ``training``: the pooled sums of the training silos."""

    def __init__(self, job: FederatedJob, new_reducer: Callable[[], Reducer]) -> None:
        self.training = new_reducer()
        self._spec = job.spec
        self._test_silos = job.spec.test_silos
        self._new_reducer = new_reducer
        self._external = new_reducer()
        self._by_silo: dict[str, dict[str, Any]] = {}
        self._class_metrics: set[str] = set()  # the metrics that tell how many examples a class has
        self._withheld: set[tuple[str, str]] = set()  # (role, metric) if a silo has it withheld for a rare class

    def add(self, silo: str, examples: int, metrics: Mapping[str, float]) -> None:
        is_test = silo in self._test_silos
        pooled = self._external if is_test else self.training
        if self._spec.results.by_silo:
            silo_sums = self._new_reducer()
            min_examples = self._spec.privacy.min_examples
            silo_sums.add(examples, metrics)
            # A metric may rest on fewer examples than the silo has evaluated.
            small = {name for name, total in silo_sums.sums.items() if total.members and total.examples < min_examples}
            pooled.dropped[BELOW_MIN_EXAMPLES] += len(small)
            metrics = {name: value for name, value in metrics.items() if name not in small}
            role = "Evaluate" if is_test else "Train"
            self._by_silo[silo] = {"role": role, **self._apply_thresholds(silo_sums, min_cohort=1)}
            self._class_metrics |= _find_class_metrics(silo_sums)
            self._withheld |= {(role, name) for name in _find_rare_class_metrics(silo_sums, min_examples) - small}
        pooled.add(examples, metrics)

    def by_silo(self) -> dict[str, dict[str, Any]]:
        """Returns each silo's results, by its name; {} unless the job asks for them."""
        results = deepcopy(dict(sorted(self._by_silo.items())))
        for silo in self._choose_complementary_silos():
            for name in self._class_metrics:
                results[silo]["metrics"].pop(name, None)
                results[silo]["intervals"].pop(name, None)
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

    def external(self) -> dict[str, Any]:
        """Returns the numbers of test silos that have evaluated and that are missing, with their pooled results if they
        pass the thresholds; {} in a job without test silos."""
        if not self._test_silos:
            return {}
        counted = self._external.members
        released = self._apply_thresholds(self._external, min_cohort=self._spec.privacy.min_cohort)
        return {"silos": counted, "missing": len(self._test_silos) - counted, **released}

    def _apply_thresholds(self, sums: Reducer, *, min_cohort: int) -> dict[str, Any]:
        """Returns the metrics that may be published, with their confidence intervals."""
        min_examples = self._spec.privacy.min_examples
        # The round engine evaluates a model only once, so the releaser need not remember earlier releases.
        released = Releaser(sums.ranges, Floors(min_cohort, min_examples)).release("evaluate", 0, sums)
        withheld = _find_rare_class_metrics(sums, min_examples)
        metrics = {name: value for name, value in released.values.items() if name not in withheld}
        intervals = {}
        for name, value in metrics.items():
            examples = sums.sums[name].examples
            interval = released.pooled.get(name, {}).get("interval") or accuracy_interval(name, value, examples)
            if interval:
                intervals[name] = interval
        return {"examples": released.examples, "metrics": metrics, "intervals": intervals}


def describe_evaluation(data: str, examples: int, metrics: Mapping[str, float], min_examples: int) -> BaselineMetrics:
    """Returns one silo's finite values, and those that a table by silo would withhold; none for a threshold of 0."""
    sums = Reducer(dict.fromkeys(metrics, (-math.inf, math.inf)))
    if min_examples:
        sums.add(examples, metrics)
    small = {name for name, total in sums.sums.items() if total.examples < min_examples}
    finite = {name: float(value) for name, value in metrics.items() if math.isfinite(value)}
    return BaselineMetrics(data, examples, finite, sorted(small | _find_rare_class_metrics(sums, min_examples)))


def accuracy_interval(name: str, value: float, examples: int) -> list[float]:
    """Returns Wilson's interval for the metric `accuracy`, which is a share of the examples; [] for any other."""
    if name != ACCURACY or not 0 <= value <= 1:
        return []
    return [round(end, 3) for end in wilson(value * examples, examples)]


def _find_class_metrics(sums: Reducer) -> set[str]:
    """Returns the metrics that come from a confusion matrix, from each class's histogram of scores, or from events."""
    curves = {name for name, total in sums.sums.items() if any(kind.startswith(CURVES) for kind in total.kinds)}
    with_events = {name for name, total in sums.sums.items() if CONCORDANCE in total.kinds}
    return _find_confusion_metrics(sums) | curves | with_events


def _find_confusion_metrics(sums: Reducer) -> set[str]:
    """Returns the metrics that come from a confusion matrix."""
    return {name for name, total in sums.sums.items() if any(map(BY_CLASS.fullmatch, total.kinds))}


def _find_rare_class_metrics(sums: Reducer, min_examples: int) -> set[str]:
    """Returns the metrics to withhold. Those of a confusion matrix follow from each other, so they go together."""
    kinds = {name: next(iter(total.kinds)) for name, total in sums.sums.items() if len(total.kinds) == 1}
    rare = {name for name, kind in kinds.items() if has_rare_class(kind, sums.sums[name].cells, min_examples)}
    confusion = _find_confusion_metrics(sums)
    return rare | confusion if rare & confusion else rare
