"""What only a simulation adds to a round's record: metrics on a central test set, and their spread over clients."""

import math
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any

import numpy as np

from umbel.aggregation.release import Floors, Releaser
from umbel.core.round_record import RoundRecord
from umbel.core.task_batch import FailedCall
from umbel.job import Metric
from umbel.simulation.baselines import Baseline
from umbel.simulation.complaints import describe_fault
from umbel.simulation.settings import TEST, SimulationPlan
from umbel.simulation.simulator import Simulator

PUBLIC = Floors(min_cohort=1, min_examples=1)  # the test set belongs to no client

TEN = 10


def details(simulator: Simulator | Baseline, record: RoundRecord, complain: Callable[[str], None]) -> dict[str, Any]:
    """Returns the fields for history.jsonl. The simulator must still have this round's model."""
    plan = simulator.clients.plan
    record_fields: dict[str, Any] = {}
    if record.evaluate:
        spread = spreads(plan, record.evaluate, list(simulator.measured.values()))
        if spread:
            record_fields["spread"] = spread
    every = plan.job.spec.evaluation.every_rounds
    total = plan.job.spec.rounds.total
    due = every and record.outcome == "Committed" and (record.round % every == 0 or record.round == total)
    if plan.settings.test and due:
        record_fields |= _evaluate_on_test_set(simulator, complain)
    return record_fields


def _evaluate_on_test_set(simulator: Simulator | Baseline, complain: Callable[[str], None]) -> dict[str, Any]:
    """Evaluates each model separately. The local baseline has one model per client, and reports their mean."""
    ranges = {metric.name: metric.range for metric in simulator.clients.plan.job.spec.metrics}
    values: dict[str, list[float]] = defaultdict(list)
    examples = 0
    for _, (answer,) in simulator.clients.evaluate_each(simulator.tests()):
        if isinstance(answer, FailedCall):
            complain(describe_fault(TEST, answer))
            continue
        for remark in answer.remarks:
            complain(remark)
        releaser = Releaser(ranges, PUBLIC)
        sums = releaser.reducer()
        examples = answer.examples
        sums.add(examples, answer.metrics)
        released = releaser.release("evaluate", version=0, reducer=sums)
        for name in released.clipped:
            complain(f"{TEST}: {name} is outside its range in spec.metrics, and is clipped to that range")
        for name, value in released.values.items():
            values[name].append(value)
    return {
        "test": {name: sum(value / len(each) for value in each) for name, each in values.items()},
        "testExamples": examples,
    }


def spreads(
    plan: SimulationPlan, released: Collection[str], clients: Sequence[Mapping[str, float]]
) -> dict[str, dict[str, float]]:
    """Returns how each released metric varies over the clients, if the plan asks for that.

    Only a simulation can compute this, since a server releases no single silo's value.

    Args:
        clients: Each client's metrics.
    """
    wanted = plan.settings.metric_spread
    if not (plan.evaluators >= TEN if wanted is None else wanted):
        return {}
    return {
        metric.name: _spread(metric, [values[metric.name] for values in clients if metric.name in values])
        for metric in plan.job.spec.metrics
        if metric.name in released
    }


def _spread(metric: Metric, measured: Sequence[float]) -> dict[str, float]:
    """Summarizes one metric's distribution over the clients.

    All clients weigh the same. Values are clipped and left out as for the mean. A tenth is rounded up, and has no
    number if one of its values is infinite.
    """
    ranked = np.sort(np.clip(measured, *metric.range))
    values = ranked[np.isfinite(ranked)]
    ranked = ranked[~np.isnan(ranked)]
    if not len(values):  # a metric of the pooled data may be undefined on every single client
        return {"clients": 0}
    tenth = math.ceil(len(ranked) / TEN)
    with np.errstate(all="ignore"):  # the losses of a diverged model may overflow
        summary = {
            "mean": values.mean(),
            "std": values.std(),
            "median": np.median(values),
            "lowestTenth": ranked[:tenth].mean(),
            "highestTenth": ranked[-tenth:].mean(),
        }
    if metric.direction:
        summary["worstTenth"] = summary["lowestTenth" if metric.direction > 0 else "highestTenth"]
    return {"clients": len(values)} | {name: float(value) for name, value in summary.items() if np.isfinite(value)}
