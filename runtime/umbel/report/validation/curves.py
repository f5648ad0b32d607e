"""Derives the ROC curve, calibration plot, decision curve, risk distribution and threshold table.

All of them come from the one set of score groups that the server has published for each metric.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from itertools import accumulate
from typing import NamedTuple

from umbel.report.charts import nice_ticks
from umbel.report.records import SiloResults
from umbel.report.validation.estimates import VALUE, Estimate
from umbel.report.validation.plot import Figure, Plot, PlotAxis, Point
from umbel.sdk.metric_kinds.intervals import Z, wilson

UNIT_TICKS = nice_ticks(0, 1)
DIAGONAL = [(0.0, 0.0), (1.0, 1.0)]
RATES = ("sensitivity", "specificity", "ppv", "npv")


class Threshold(NamedTuple):
    """The confusion matrix if scores from ``cutoff`` up count as positive."""

    cutoff: float
    true_positives: int
    false_positives: int
    false_negatives: int
    true_negatives: int

    def rates(self) -> list[tuple[float, float, float]]:
        """Returns each of `RATES` with its interval."""
        _, tp, fp, fn, tn = self
        return [_proportion(right, right + wrong) for right, wrong in ((tp, fn), (tn, fp), (tp, fp), (tn, fn))]

    def net_benefit(self) -> Point:
        """Returns the mean of 1 for a true positive and minus the odds for a false one, with its Wald interval."""
        cutoff, tp, fp, fn, tn = self
        examples = tp + fp + fn + tn
        odds = cutoff / (1 - cutoff)
        mean = (tp - odds * fp) / examples
        half_width = Z * math.sqrt(max(0, (tp + odds**2 * fp) / examples - mean**2) / examples)
        return Point(cutoff, mean, mean - half_width, mean + half_width)


class ScoreGroups(NamedTuple):
    """One metric's groups, from the highest scores down. Only probabilities have ``risks`` and ``cutoffs``."""

    estimate: Estimate
    negatives: Sequence[int]
    positives: Sequence[int]
    risks: Sequence[float]
    cutoffs: Sequence[float]

    @property
    def name(self) -> str:
        return self.estimate.metric

    @property
    def prevalence(self) -> float:
        return sum(self.positives) / (sum(self.positives) + sum(self.negatives))

    def thresholds(self) -> list[Threshold]:
        """Returns the cutoffs between two groups, in ascending order."""
        counts = zip(self.cutoffs[:-1], accumulate(self.positives), accumulate(self.negatives), strict=False)
        events, others = sum(self.positives), sum(self.negatives)
        return [Threshold(cutoff, tp, fp, events - tp, others - fp) for cutoff, tp, fp in counts][::-1]


def list_score_groups(results: SiloResults) -> list[ScoreGroups]:
    """Returns the groups of each AUC, and of each average precision whose scores no AUC has."""
    published = {name: details["groups"] for name, details in results.pooled.items() if "groups" in details}
    of_aucs = [groups for name, groups in published.items() if results.kinds[name] == "auc"]
    found = []
    for name, groups in published.items():
        if results.kinds[name] == "auc" or groups not in of_aucs:
            estimate = Estimate(name, VALUE, "", results.examples, results.metrics[name], *results.intervals[name])
            negatives, positives, risks = zip(*groups, strict=True)
            found.append(ScoreGroups(estimate, negatives, positives, risks, results.pooled[name].get("cutoffs", ())))
    return found


def draw_curves(metrics: Sequence[ScoreGroups]) -> Iterator[Figure]:
    """Yields the figures. A metric has the same color in each one that the metrics share."""
    if metrics:
        yield _draw_roc(metrics)
    probabilities = {number: groups for number, groups in enumerate(metrics) if groups.cutoffs}
    if probabilities:
        yield _draw_calibration(probabilities)
    if with_thresholds := {number: groups for number, groups in probabilities.items() if groups.thresholds()}:
        yield _draw_decision_curve(with_thresholds)
        yield from map(_draw_risks, with_thresholds.values())


def _proportion(successes: int, trials: int) -> tuple[float, float, float]:
    return successes / trials, *wilson(successes, trials)


def _draw_roc(metrics: Sequence[ScoreGroups]) -> Figure:
    plot = Plot(PlotAxis("1 − specificity", UNIT_TICKS), PlotAxis("Sensitivity", UNIT_TICKS))
    rows: list[Sequence[object]] = [("metric", "false_positive_rate", "sensitivity", "low", "high")]
    for number, groups in enumerate(metrics):
        counts = zip(accumulate(groups.negatives, initial=0), accumulate(groups.positives, initial=0), strict=True)
        points = [Point(fp / sum(groups.negatives), *_proportion(tp, sum(groups.positives))) for fp, tp in counts]
        plot.add_series(number, f"{groups.name}: {groups.estimate.format()}", points)
        rows += ((groups.name, *point) for point in points)
    plot.add_reference("Chance", DIAGONAL)
    caption = (
        "Points are the cutoffs between score groups, and bands are 95% intervals of the sensitivity. The values in "
        "the legend come from the ungrouped scores."
    )
    return plot.finish(name="roc", title="ROC curve", caption=caption, points=rows)


def _draw_calibration(metrics: dict[int, ScoreGroups]) -> Figure:
    rows: list[Sequence[object]] = [("metric", "examples", "predicted", "observed", "low", "high")]
    series: dict[int, list[Point]] = {number: [] for number in metrics}
    for number, groups in metrics.items():
        for risk, negatives, positives in sorted(zip(groups.risks, groups.negatives, groups.positives, strict=True)):
            point = Point(risk, *_proportion(positives, negatives + positives))
            series[number].append(point)
            rows.append((groups.name, negatives + positives, *point))
    ticks = nice_ticks(0, max(max(point) for points in series.values() for point in points))
    plot = Plot(PlotAxis("Predicted risk", ticks), PlotAxis("Observed proportion", ticks))
    for number, points in series.items():
        plot.add_series(number, metrics[number].name, points, error_bars=True)
    plot.add_reference("Perfect calibration", DIAGONAL)
    caption = "Each point is a score group, with the 95% interval of its observed proportion."
    return plot.finish(name="calibration", title="Calibration plot", caption=caption, points=rows)


def _treat_all(prevalence: float, cutoff: float) -> float:
    return prevalence - (1 - prevalence) * cutoff / (1 - cutoff)


def _draw_decision_curve(metrics: dict[int, ScoreGroups]) -> Figure:
    series = {number: [cut.net_benefit() for cut in groups.thresholds()] for number, groups in metrics.items()}
    prevalences = {groups.prevalence: groups.name for groups in metrics.values()}
    x_ticks = nice_ticks(0, max(points[-1].x for points in series.values()))
    y_ticks = nice_ticks(-0.1 * max(prevalences), 1.05 * max(prevalences), wanted=8)
    plot = Plot(PlotAxis("Threshold probability", x_ticks), PlotAxis("Net benefit", y_ticks))
    rows: list[Sequence[object]] = [("metric", "threshold", "net_benefit", "low", "high", "treat_all")]
    for number, groups in metrics.items():
        plot.add_series(number, groups.name, series[number])
        rows += ((groups.name, *point, _treat_all(groups.prevalence, point.x)) for point in series[number])
    cutoffs = [x_ticks[-1] * step / 100 for step in range(100)]
    for prevalence, name in prevalences.items():  # several, if the metrics have different outcomes
        label = "Treat all" if len(prevalences) == 1 else f"Treat all ({name}, from {prevalence:.3g})"
        plot.add_reference(label, [(cutoff, _treat_all(prevalence, cutoff)) for cutoff in cutoffs])
    plot.add_reference("Treat none", [(0, 0), (1, 0)], css="axis")
    caption = "Net benefit at the cutoffs between score groups, with 95% intervals. It is not extrapolated beyond them."
    return plot.finish(name="decision-curve", title="Decision curve", caption=caption, points=rows)


def _draw_risks(groups: ScoreGroups) -> Figure:
    spans = list(zip(groups.cutoffs, [1.0, *groups.cutoffs], strict=False))

    def make_bars(counts: Sequence[int], sign: int) -> list[tuple[float, float, float]]:
        shares = (sign * count / sum(counts) for count in counts)
        return [(low, high, share / (high - low)) for (low, high), share in zip(spans, shares, strict=True)]

    events, others = make_bars(groups.positives, 1), make_bars(groups.negatives, -1)
    heights = [height for _, _, height in events + others]
    density = PlotAxis("Density", nice_ticks(min(heights), max(heights), wanted=8), is_mirrored=True)
    plot = Plot(PlotAxis("Predicted risk", nice_ticks(0, min(1, 2 * groups.risks[0]))), density)
    plot.add_bars(3, f"With the outcome, above (n = {sum(groups.positives):,})", events)
    plot.add_bars(2, f"Without the outcome, below (n = {sum(groups.negatives):,})", others)
    rows = sorted((*span, *counts) for span, *counts in zip(spans, groups.positives, groups.negatives, strict=True))
    return plot.finish(
        name=f"risks-{groups.name}",
        title=f"Risk distribution: {groups.name}",
        caption="Each bar is a score group. Its area is the share of that outcome's examples in the group.",
        points=[("risk_from", "risk_to", "positives", "negatives"), *rows],
    )
