"""Derives the ROC curve, calibration plot, decision curve, risk distribution and threshold table.

All of them come from the one set of score groups that the server has published for each metric.
"""

import math
from collections.abc import Iterable, Iterator, Sequence
from itertools import accumulate
from typing import NamedTuple

from umbel.aggregation.score_noise import compute_noise_variance
from umbel.report.charts import nice_ticks
from umbel.report.records import SiloResults
from umbel.report.validation.calibration_curve import RiskGroup, fit_curve, merge_groups
from umbel.report.validation.estimates import VALUE, Estimate
from umbel.report.validation.plot import Figure, Plot, PlotAxis, Point
from umbel.sdk.metric_kinds.intervals import Z, wilson
from umbel.sdk.metric_kinds.score_groups import NOISE

UNIT_TICKS = nice_ticks(0, 1)
DIAGONAL = [(0.0, 0.0), (1.0, 1.0)]
RATES = ("sensitivity", "specificity", "ppv", "npv")
PERCENTS = [step / 1000 for step in (*range(10), *range(10, 1000, 10))]  # with tenths below 1 %
RULE_BAR_WIDTH = 0.05
VISIBLE_BENEFIT = 0.02  # as a share of the highest possible net benefit


class Threshold(NamedTuple):
    """The confusion matrix if scores from ``cutoff`` up count as positive. All its cells share one noise."""

    cutoff: float
    true_positives: int
    false_positives: int
    false_negatives: int
    true_negatives: int
    noise_variance: float = 0.0

    def rates(self) -> list[tuple[float, float, float]]:
        """Returns each of `RATES` with its interval."""
        _, tp, fp, fn, tn, noise_variance = self
        pairs = ((tp, fn), (tn, fp), (tp, fp), (tn, fn))
        return [_proportion(right, right + wrong, noise_variance) for right, wrong in pairs]

    def net_benefit(self) -> Point:
        """Returns the mean of 1 for a true positive and minus the odds for a false one, with its Wald interval."""
        cutoff, tp, fp, fn, tn, noise_variance = self
        examples = tp + fp + fn + tn
        odds = cutoff / (1 - cutoff)
        mean = (tp - odds * fp) / examples
        sampling_variance = max(0, tp + odds**2 * fp - examples * mean**2)
        half_width = Z * math.sqrt(sampling_variance + (1 + odds) ** 2 * noise_variance) / examples
        return Point(cutoff, mean, mean - half_width, mean + half_width)


class ScoreGroups(NamedTuple):
    """One metric's groups, from the highest scores down. Only probabilities have ``risks`` and ``cutoffs``.

    ``noise`` is the standard deviation of the noise on their events.
    """

    estimate: Estimate
    negatives: Sequence[int]
    positives: Sequence[int]
    risks: Sequence[float]
    cutoffs: Sequence[float]
    noise: float

    @property
    def name(self) -> str:
        return self.estimate.metric

    @property
    def prevalence(self) -> float:
        return sum(self.positives) / (sum(self.positives) + sum(self.negatives))

    @property
    def is_rule(self) -> bool:
        """Whether the scores are only 0 and 1, so that the same examples are positive at every threshold."""
        return bool(self.cutoffs) and [round(risk, 4) for risk in self.risks] == [1, 0]

    def noise_variance(self, parts: int) -> float:
        """Returns the variance of the noise on the events of so many groups together."""
        return compute_noise_variance(self.noise, parts=parts, groups=len(self.risks))

    def thresholds(self) -> list[Threshold]:
        """Returns the cutoffs between two groups, in ascending order."""
        counts = zip(self.cutoffs[:-1], accumulate(self.positives), accumulate(self.negatives), strict=False)
        events, others = sum(self.positives), sum(self.negatives)
        return [
            Threshold(cutoff, tp, fp, events - tp, others - fp, self.noise_variance(parts))
            for parts, (cutoff, tp, fp) in enumerate(counts, 1)
        ][::-1]


def list_score_groups(results: SiloResults) -> list[ScoreGroups]:
    """Returns the groups of each AUC, and of each average precision whose scores no AUC has."""
    published = {name: details["groups"] for name, details in results.pooled.items() if "groups" in details}
    of_aucs = [groups for name, groups in published.items() if results.kinds[name] == "auc"]
    found = []
    for name, groups in published.items():
        if results.kinds[name] == "auc" or groups not in of_aucs:
            examples = results.count_examples(name)
            estimate = Estimate(name, VALUE, "", examples, results.metrics[name], *results.intervals[name])
            negatives, positives, risks = zip(*groups, strict=True)
            cutoffs, noise = results.pooled[name].get("cutoffs", ()), results.pooled[name].get(NOISE, 0)
            found.append(ScoreGroups(estimate, negatives, positives, risks, cutoffs, noise))
    return found


def draw_curves(metrics: Sequence[ScoreGroups]) -> Iterator[Figure]:
    """Yields the figures. A metric has the same color in each one that the metrics share."""
    metrics = [groups for groups in metrics if len(groups.risks) > 1]  # one group would look like chance
    if metrics:
        yield _draw_roc(metrics)
    probabilities = {number: groups for number, groups in enumerate(metrics) if groups.cutoffs}
    if probabilities:
        yield _draw_calibration(probabilities)
        yield _draw_decision_curve(probabilities)
        yield from map(_draw_risks, probabilities.values())


def _proportion(successes: int, trials: int, noise_variance: float) -> tuple[float, float, float]:
    return successes / trials, *wilson(successes, trials, noise_variance)


def _describe_noise(metrics: Iterable[ScoreGroups]) -> str:
    noisy = sum(bool(metric.noise) for metric in metrics)
    comparison = " A gap between two curves may be that noise; compare models by their estimates." * (noisy > 1)
    return f" The counts have noise for privacy, which the intervals include.{comparison}" if noisy else ""


def _draw_roc(metrics: Sequence[ScoreGroups]) -> Figure:
    plot = Plot(PlotAxis("1 − specificity", UNIT_TICKS), PlotAxis("Sensitivity", UNIT_TICKS))
    rows: list[Sequence[object]] = [("metric", "false_positive_rate", "sensitivity", "low", "high")]
    for number, groups in enumerate(metrics):
        counts = zip(accumulate(groups.negatives[:-1]), accumulate(groups.positives[:-1]), strict=True)
        events, others = sum(groups.positives), sum(groups.negatives)
        inner = (
            Point(fp / others, *_proportion(tp, events, groups.noise_variance(parts)))
            for parts, (fp, tp) in enumerate(counts, 1)
        )
        points = [Point(0.0, 0.0, 0.0, 0.0), *inner, Point(1.0, 1.0, 1.0, 1.0)]  # the ends hold by definition
        plot.add_series(number, f"{groups.name}: {groups.estimate.format()}", points)
        rows += ((groups.name, *point) for point in points)
    plot.add_reference("Chance", DIAGONAL)
    caption = (
        "Points are the cutoffs between score groups, and bands are 95% intervals of the sensitivity. The values in "
        f"the legend come from the exact, ungrouped scores.{_describe_noise(metrics)}"
    )
    return plot.finish(name="roc", title="ROC curve", caption=caption, points=rows)


def _to_point(group: RiskGroup, groups: ScoreGroups) -> Point:
    return Point(group.risk, *_proportion(group.positives, group.examples, groups.noise_variance(group.parts)))


def _draw_calibration(metrics: dict[int, ScoreGroups]) -> Figure:
    rows: list[Sequence[object]] = [("metric", "examples", "predicted", "observed", "low", "high")]
    series = {}
    only_rules = all(groups.is_rule for groups in metrics.values())
    for number, groups in metrics.items():
        ascending = list(map(RiskGroup, groups.risks, groups.negatives, groups.positives, strict=True))[::-1]
        rows += ((groups.name, group.examples, *_to_point(group, groups)) for group in ascending)
        if only_rules or not groups.is_rule:  # a rule predicts no risks, and its 1 would stretch the axes
            points = [_to_point(group, groups) for group in merge_groups(ascending)]
            series[number] = points, fit_curve(ascending, start=points[0].x, end=points[-1].x)
    ticks = nice_ticks(0, max(max(point) for points, _ in series.values() for point in points))
    plot = Plot(PlotAxis("Predicted risk", ticks), PlotAxis("Observed proportion", ticks))
    for number, (points, curve) in series.items():
        plot.add_fit(number, metrics[number].name, points, curve)
    plot.add_reference("Perfect calibration", DIAGONAL)
    caption = (
        "Points are score groups, merged into at most ten, with the 95% intervals of their observed proportions. "
        "Curves are logistic regressions on the logit of the risk, fitted to the groups before merging, with a "
        f"restricted cubic spline if there are at least six.{_describe_noise(metrics.values())}"
    )
    return plot.finish(name="calibration", title="Calibration plot", caption=caption, points=rows)


def _treat_all(prevalence: float, cutoff: float) -> float:
    return prevalence - (1 - prevalence) * cutoff / (1 - cutoff)


def _list_net_benefits(groups: ScoreGroups) -> list[Point]:
    thresholds = groups.thresholds()
    if groups.is_rule:
        thresholds = [thresholds[0]._replace(cutoff=cutoff) for cutoff in PERCENTS[1:]]
    elif len(thresholds) > 1:  # at a threshold of 0, every model treats all
        thresholds.insert(0, Threshold(0.0, sum(groups.positives), sum(groups.negatives), 0, 0))
    return [threshold.net_benefit() for threshold in thresholds]


def _find_axis_end(points: Sequence[Point], prevalence: float) -> float:
    """Returns the highest threshold at which a metric has a visible benefit, or at least some room for Treat all."""
    beneficial = (point.x for point in points if point.y > VISIBLE_BENEFIT * prevalence)
    return max(next(point.x for point in points if point.x), *beneficial, min(1, 2 * prevalence))


def _draw_decision_curve(metrics: dict[int, ScoreGroups]) -> Figure:
    prevalences = {groups.prevalence: groups.name for groups in metrics.values()}
    series = {number: _list_net_benefits(groups) for number, groups in metrics.items()}
    x_ticks = nice_ticks(
        0, max(_find_axis_end(series[number], groups.prevalence) for number, groups in metrics.items())
    )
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
    caption = "Net benefit at the cutoffs between score groups, with 95% intervals. It ends at the highest cutoff."
    if any(groups.is_rule for groups in metrics.values()):
        caption += " A yes-or-no rule treats the same examples at every threshold."
    caption += _describe_noise(metrics.values())
    return plot.finish(name="decision-curve", title="Decision curve", caption=caption, points=rows)


def _place_bars(groups: ScoreGroups) -> list[tuple[float, float]]:
    """Returns the ends of each group's bar. The outermost groups are open, so their bars center on their mean risk."""
    if groups.is_rule:
        return [(1 - RULE_BAR_WIDTH, 1), (0, RULE_BAR_WIDTH)]
    inner = groups.cutoffs[:-1]
    # A rounded mean can equal its cutoff, so each bar spans at least one step.
    top = max(2 * groups.risks[0] - inner[0], min((step for step in PERCENTS if step > inner[0]), default=1))
    bottom = min(2 * groups.risks[-1] - inner[-1], max(step for step in PERCENTS if step < inner[-1]))
    return list(zip([*inner, max(0, bottom)], [min(1, top), *inner], strict=True))


def _draw_risks(groups: ScoreGroups) -> Figure:
    bars = _place_bars(groups)

    def make_bars(counts: Sequence[int], sign: int) -> list[tuple[float, float, float]]:
        shares = (sign * count / sum(counts) for count in counts)
        return [(low, high, share / (high - low)) for (low, high), share in zip(bars, shares, strict=True)]

    events, others = make_bars(groups.positives, 1), make_bars(groups.negatives, -1)
    heights = [height for _, _, height in events + others]
    density = PlotAxis("Density", nice_ticks(min(heights), max(heights), wanted=8), is_mirrored=True)
    plot = Plot(PlotAxis("Predicted risk", nice_ticks(0, bars[0][1])), density)
    plot.add_bars(3, f"With the outcome, above (n = {sum(groups.positives):,})", events)
    plot.add_bars(2, f"Without the outcome, below (n = {sum(groups.negatives):,})", others)
    spans = zip(groups.cutoffs, [1.0, *groups.cutoffs], strict=False)
    rows = sorted((*span, *counts) for span, *counts in zip(spans, groups.positives, groups.negatives, strict=True))
    return plot.finish(
        name=f"risks-{groups.name}",
        title=f"Risk distribution: {groups.name}",
        caption="Each bar is a score group. Its area is the share of that outcome's examples in the group. The "
        "outermost bars are centered on their mean risk, and their examples may lie farther out."
        + (" The counts have noise for privacy." if groups.noise else ""),
        points=[("risk_from", "risk_to", "positives", "negatives"), *rows],
    )
