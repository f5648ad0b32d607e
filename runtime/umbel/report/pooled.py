"""The report's section on metrics of the pooled data: ROC curve, calibration and confusion matrix."""

from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from itertools import accumulate
from typing import Any

from umbel.aggregation.score_noise import compute_noise_variance
from umbel.report import charts
from umbel.report.charts import Series
from umbel.report.metric_notes import describe_caveats, may_be_auc
from umbel.report.models import name_model, select_results
from umbel.report.parts import figure, section, table
from umbel.report.records import Record, incomplete
from umbel.sdk.metric_kinds.intervals import wilson
from umbel.sdk.metric_kinds.score_groups import NOISE

DIAGONAL = Series("diagonal", "c-gather", [(0.0, 0.0), (1.0, 1.0)])
AUC_INTERVALS = "Intervals and bands are 95% confidence intervals: DeLong for the AUC, and Wilson otherwise."
WILSON_INTERVALS = "Intervals are Wilson's 95% confidence intervals."
GROUPS = "Scores are merged into groups."
MATRIX = "A matrix has no cell below the privacy threshold (–), although the metrics can imply its count."
NOISY_GROUPS = "The curves' counts have noise for privacy, which the bands include."
NO_INTERVAL = (
    "A metric has no interval if Umbel does not support intervals for its type, or if the examples of a class or "
    "label are below the privacy threshold."
)


def pooled_section(records: Sequence[Record]) -> Iterator[str]:
    """Yields a section for each of the initial, the best and the last model that has such metrics."""
    for shown in select_results([record for record in records if record.pooled], records):
        model = ", ".join([name_model(shown, records), *incomplete(shown)])
        rows = [
            [name, f"{shown.evaluate[name]:.4g}", " to ".join(f"{end:.3f}" for end in pooled.get("interval", ()))]
            for name, pooled in shown.pooled.items()
        ]
        columns = 3 if any(interval for *_, interval in rows) else 2
        values = table(["metric", "value", "interval"][:columns], [row[:columns] for row in rows])
        figures = [figure("Values", values, [])]
        for part, draw in (("matrix", draw_confusion), ("groups", _curves)):
            names: dict[str, list[str]] = {}  # metrics of the same predictions share their figures
            for name in (name for name, pooled in shown.pooled.items() if part in pooled):
                names.setdefault(repr(shown.pooled[name][part]), []).append(name)
            figures += [made for same in names.values() for made in draw(", ".join(same), shown.pooled[same[0]])]
        # An untrained model often gives all examples the same score, which is no fault.
        notices = describe_caveats(shown.pooled, shown.omitted) if shown.round or len(records) == 1 else ()
        notes = [*_explain_figures(shown.pooled), *(f"Note that {text}." for text in notices)]
        yield section(f"Pooled data: {model}", " ".join(notes), figures)


def _explain_figures(pooled: Mapping[str, Mapping[str, Any]]) -> Iterator[str]:
    """Yields a sentence for each kind of interval and figure that the section has."""
    if with_interval := [name for name, details in pooled.items() if "interval" in details]:
        yield AUC_INTERVALS if any(may_be_auc(name, None, pooled[name]) for name in with_interval) else WILSON_INTERVALS
    for part, sentence in (("groups", GROUPS), ("matrix", MATRIX), (NOISE, NOISY_GROUPS)):
        if any(details.get(part) for details in pooled.values()):
            yield sentence
    if len(with_interval) < len(pooled):
        yield NO_INTERVAL


def draw_confusion(names: str, details: Mapping[str, Any]) -> Iterator[str]:
    def cell(count: int | None) -> str:
        if count is None:
            return "–"
        low, high = wilson(count, details["total"])
        return f"{count:,} ({100 * low:.1f} to {100 * high:.1f} %)"

    classes = details["classes"]
    rows = [[f"class {label}", *map(cell, row)] for label, row in zip(classes, details["matrix"], strict=True)]
    made = table(["count (share of total)", *(f"predicted {label}" for label in classes)], rows)
    yield figure(f"Confusion matrix ({names})", made, [], wide=len(classes) > 2)


def _curves(names: str, details: Mapping[str, Any]) -> Iterator[str]:
    groups = details["groups"]
    if len(groups) == 1:  # it would look like chance
        return
    variance = partial(compute_noise_variance, details.get(NOISE, 0), groups=len(groups))
    false, true = ([0, *accumulate(group[label] for group in groups)] for label in (0, 1))
    roc = [(false[parts] / false[-1], true[parts], true[-1], variance(parts=parts)) for parts in range(len(true))]
    yield _proportions(f"ROC curve ({names})", "true vs. false positive rate", roc)
    if groups[0][2] is not None:
        observed = [(score, events, others + events, variance(parts=1)) for others, events, score in reversed(groups)]
        yield _proportions(f"Calibration ({names})", "observed vs. predicted probability", observed)


def _proportions(title: str, name: str, points: Sequence[tuple[float, int, int, float]]) -> str:
    band = [(x, *wilson(hits, tries, noise_variance)) for x, hits, tries, noise_variance in points]
    series = Series(name, "c-evaluate", [(x, hits / tries) for x, hits, tries, _ in points], band)
    return figure(title, charts.lines([series, DIAGONAL], charts.number), [(name, series.css)])
