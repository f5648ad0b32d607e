"""Writes the methods paragraph for the results of test silos. It mentions only what the job has published."""

from collections.abc import Iterator

from umbel.aggregation.score_noise import DEVIATION
from umbel.privacy.counts import ACCURACY
from umbel.report.metric_notes import describe_labels, label_metrics, list_caveats
from umbel.report.records import Record, SiloResults
from umbel.report.validation.curves import list_score_groups
from umbel.report.validation.estimates import (
    describe_silos,
    explain_gaps,
    format_count,
    get_overall,
    list_estimates,
    list_silo_estimates,
)
from umbel.sdk.metric_kinds.calibration import BRIER, INTERCEPT, SLOPE
from umbel.sdk.metric_kinds.score_groups import NOISE
from umbel.sdk.pooled import MEAN

BY_FUNCTION = {
    "auc": "The AUC was computed from pooled histograms of the scores. A pooled AUC includes pairs of patients across "
    "hospitals, so it also reflects differences between them.",
    "stratified_auc": "The center-adjusted AUC is the mean of the silos' own AUCs, weighted by their events.",
    "concordance": "The concordance index counts only pairs within a silo.",
    "mean_average_precision": "The mean average precision follows COCO's definition, and was computed from pooled "
    "histograms of the detections' scores.",
    "ratio": "A ratio divides the sum of all silos' numerators by the sum of their denominators.",
    "bleu": "BLEU was computed from the pooled counts of n-grams, as sacrebleu does for one corpus.",
}
# These are looked up by the whole kind, and then by its function.
INTERVALS_BY_KIND = {
    "auc": "The AUC has DeLong's interval.",
    "stratified_auc": "The interval of the center-adjusted AUC uses DeLong's variance on the logit scale.",
    "stratified_auc:difference": "Differences between two models are paired, with DeLong's variance and a Wald "
    "interval.",
    "concordance": "The concordance index has a Wald interval, from the silos' infinitesimal jackknife variances.",
    "concordance:difference": "Differences between two concordance indices are paired, with the infinitesimal "
    "jackknife variance and a Wald interval.",
    "mean": "Means over examples have t intervals, whose half-widths are rounded to two significant digits.",
}
INTERVALS_BY_FUNCTION = {
    "auc": "An AUC over several classes or labels has the mean of their DeLong limits as its interval.",
    **dict.fromkeys(("precision", "recall", "iou"), "Intervals of proportions are Wilson's."),
    **dict.fromkeys(("f1", "dice"), "Intervals of F1 and Dice scores are derived from Wilson's."),
    "average_precision": "The interval of the average precision is derived from Wilson's.",
}
AVERAGES = ("macro", "weighted", "foreground", "labels")  # as part of a kind's name
AVERAGE_INTERVAL = (
    "The interval of a mean over classes or labels is conservative: it holds however they are correlated, and can be "
    "several times as wide as a bootstrap's."
)
ACCURACY_INTERVAL = "The accuracy has Wilson's interval."
CALIBRATION = (
    "The calibration slope, and the intercept with the slope fixed at 1, come from logistic regressions on the logit "
    "of the predicted risk, with Wald intervals."
)
OVERALL_CALIBRATION = (
    "The ratio of observed to expected events has an interval on the log scale, and the Brier score a t interval."
)
FIGURES = (
    "For the figures, risks were merged into groups; proportions have Wilson intervals, and net benefit a Wald "
    "interval."
)
NOISY_GROUPS = (
    f"For privacy, the events in each group have noise with a standard deviation of {DEVIATION}, centered so that the "
    "class totals stay exact. It adds up over the groups beyond a threshold, and the intervals in the figures and in "
    "the table of thresholds include its variance. All other estimates were computed without noise."
)
SUBGROUPS = "Subgroups were declared in advance."
MERGED = "Levels with too few examples, events or silos were merged with their neighbors (marked +)."
ONLY_BY_SILO = "Each silo's results were computed from its own data alone."
COVERAGE = (
    "All intervals are 95% confidence intervals. They assume one row per patient, and describe these hospitals, not a "
    "new one."
)


def write_methods(record: Record, *, has_masks: bool) -> str:
    """Returns the paragraph for a record with the results of test silos."""
    assert record.external is not None
    overall = get_overall(record) or record.external
    examples = f"{overall.examples:,} examples in " if overall.examples else ""
    all_results = [overall, *record.test_silos.values()]
    measured = {name for results in all_results for name in results.kinds}
    masks = " under secure aggregation, so that the server saw only their totals" if has_masks else ""
    statistics = {estimate.statistic for estimate in (*list_estimates(record), *list_silo_estimates(record))}
    rows = [row for published in record.subgroups.values() for row in published.get("rows", ())]
    applies = {
        CALIBRATION: SLOPE in statistics or INTERCEPT in statistics,
        OVERALL_CALIBRATION: BRIER in statistics,
        FIGURES: any(len(details.get("cutoffs", ())) > 1 for details in overall.pooled.values()),
        NOISY_GROUPS: any(details.get(NOISE) for details in overall.pooled.values()),
        SUBGROUPS: bool(rows),
        MERGED: any(len(row["levels"]) > 1 for row in rows),
        COVERAGE: any(results.intervals for results in (overall, *record.by_silo.values())),
    }
    labels = describe_labels({name: label for name, label in label_metrics([record]).items() if name in measured})
    is_pooled = bool(overall.metrics)
    statistics_used = (text for results in all_results for text in _describe_statistics(results, is_pooled=is_pooled))
    sentences = [
        f"The evaluation used {examples}{describe_silos(record.external)}, which sent counts and sums{masks}.",
        *_describe_kept_metrics(overall),
        *_describe_events(record.external),
        *(labels if is_pooled or not measured else [ONLY_BY_SILO]),
        *dict.fromkeys(statistics_used),
        *(sentence for sentence in applies if applies[sentence]),
        *(f"Note that {text}." for text in (*list_caveats(record), *explain_gaps(record))),
    ]
    return " ".join(filter(None, sentences))


def _describe_kept_metrics(results: SiloResults) -> Iterator[str]:
    if names := results.kept_metrics:
        count = format_count(results.count_examples(names[0]))
        yield f"For {', '.join(names)}, the results are those of the same model one round earlier, on {count} examples."


def _describe_events(results: SiloResults) -> Iterator[str]:
    """Yields the class counts, which follow from the published score groups."""
    names: dict[tuple[int, int], list[str]] = {}
    for groups in list_score_groups(results):
        names.setdefault((sum(groups.positives), sum(groups.negatives)), []).append(groups.name)
    for (events, others), same in names.items():
        yield f"For {', '.join(same)}, {events:,} examples had the outcome and {others:,} did not."


def _describe_statistics(results: SiloResults, *, is_pooled: bool) -> Iterator[str]:
    for name, kind in results.kinds.items():
        function = kind.partition(":")[0]
        if is_pooled:
            yield BY_FUNCTION.get(function, "")
        if name == ACCURACY and name in results.intervals and kind in ("", MEAN) and 0 <= results.metrics[name] <= 1:
            yield ACCURACY_INTERVAL
        elif name in results.intervals:
            yield INTERVALS_BY_KIND.get(kind) or INTERVALS_BY_FUNCTION.get(function, "")
            if any(part in AVERAGES for part in kind.split(":")):
                yield AVERAGE_INTERVAL
