"""Writes the methods paragraph for the results of test silos. It mentions only what the job has published."""

from __future__ import annotations

from collections.abc import Iterator

from umbel.report.metric_notes import describe_labels, label_metrics, list_caveats
from umbel.report.records import Record, SiloResults
from umbel.report.validation.estimates import describe_silos, explain_gaps, get_overall

WILSON = "Intervals of proportions are Wilson's; those of F1, Dice and average precision are derived from them."
BY_FUNCTION = {
    "auc": "The AUC was computed from pooled histograms of the scores, with DeLong's interval. A pooled AUC includes "
    "pairs of patients across hospitals, so it also reflects differences between them.",
    "stratified_auc": "The center-adjusted AUC is the mean of the silos' own AUCs, weighted by their events, with "
    "DeLong's variance on the logit scale. Differences between two models are paired, with a Wald interval.",
    "mean": "Means over examples have t intervals.",
    "concordance": "The concordance index counts only pairs within a silo.",
    **dict.fromkeys(("precision", "recall", "f1", "dice", "iou", "average_precision"), WILSON),
}
CALIBRATION = (
    "The calibration slope, and the intercept with the slope fixed at 1, come from logistic regressions on the logit "
    "of the predicted risk, with Wald intervals. The ratio of observed to expected events has an interval on the log "
    "scale, and the Brier score a t interval. For the figures, risks were cut at whole percents (tenths below 1%) and "
    "merged into groups without small counts; proportions have Wilson intervals, and net benefit a Wald interval."
)
SUBGROUPS = "Subgroups were declared in advance, and small levels were merged with their neighbors (marked +)."


def write_methods(record: Record, *, has_masks: bool) -> str:
    """Returns the paragraph for a record with the results of test silos."""
    assert record.external is not None
    overall = get_overall(record) or record.external
    examples = f"{overall.examples:,} examples in " if overall.examples else ""
    masks = " under secure aggregation, so that the server saw only their totals" if has_masks else ""
    sentences = [
        f"The evaluation used {examples}{describe_silos(record.external)}, which sent counts and sums{masks}.",
        *describe_labels({name: label for name, label in label_metrics([record]).items() if name in overall.kinds}),
        *dict.fromkeys(_describe_statistics(overall)),
        *([SUBGROUPS] if record.subgroups else []),
        "All intervals are 95% confidence intervals. They assume one row per patient, and describe these hospitals, "
        "not a new one.",
        *(f"Note that {text}." for text in (*list_caveats(record), *explain_gaps(record))),
    ]
    return " ".join(sentences)


def _describe_statistics(results: SiloResults) -> Iterator[str]:
    functions = {kind.partition(":")[0] for kind in results.kinds.values()}
    yield from (sentence for function, sentence in BY_FUNCTION.items() if function in functions)
    if "accuracy" in results.intervals:
        yield "The overall accuracy has Wilson's interval."
    if any("cutoffs" in details and "statistics" in details for details in results.pooled.values()):
        yield CALIBRATION
