"""What a reader has to know about published metrics: how they were combined, and what they leave out."""

from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any

from umbel.aggregation.metric_total import FEWER_EXAMPLES, OWN_COUNT
from umbel.privacy.counts import ACCURACY
from umbel.report.records import Record
from umbel.sdk.metric_kinds.histogram import TOLERANCE
from umbel.sdk.metric_kinds.numbers import Concordance

POOLED = "pooled"
MEAN_OVER_SILOS = "mean over silos"
CLIPPED = "lies outside its range in spec.metrics, so it was clipped and has no interval"
PARTIAL = (
    "only rounded values and intervals, without curves, counts or calibration, where examples lack a value. Exact "
    "results could reveal those patients' outcomes. Report all metrics on the same patients, and use by_subgroup for "
    "subgroups"
)
OMITS_SILO = (
    "only a rounded pooled value and interval, without curves, counts or calibration, because a silo is omitted. Exact "
    "results could reveal that silo's outcomes. Let every silo report a value, or leave that silo out of the job"
)
SMALL_SILO = ". With spec.results.bySilo, a silo below spec.privacy.minExamples is always omitted"
OLDER_RECORD = (
    "only rounded values and intervals by silo, because the run's release did not record whether examples lack a "
    "value. Repeat the job for exact results"
)
NOT_POOLED = "there are no pooled results, because fewer than spec.privacy.minCohort silos have evaluated the model"


def label_metrics(records: Sequence[Record], model_record: Mapping[str, Any] | None = None) -> dict[str, str]:
    """Returns `POOLED` or `MEAN_OVER_SILOS` for each evaluated metric whose kind the records show."""
    unit = ((model_record or {}).get("privacy") or {}).get("unit")
    is_pooled: dict[str, bool] = {}
    for record in records:
        for results in filter(None, (record.external, *record.by_silo.values())):
            is_pooled |= {name: bool(kind) for name, kind in results.kinds.items()}
        if not record.noise:
            is_pooled |= {name: name in record.pooled for name in record.evaluate}
        elif unit:  # DP-SGD pools noisy counts, whereas the unit Member averages the members' values
            is_pooled |= dict.fromkeys(record.evaluate, unit != "Member")
    return {name: POOLED if pooled else MEAN_OVER_SILOS for name, pooled in sorted(is_pooled.items())}


def describe_labels(labels: Mapping[str, str]) -> list[str]:
    """Returns a sentence that lists the pooled metrics, and one that lists the means over silos."""
    openings = {
        POOLED: "Pooled from the silos' counts and sums",
        MEAN_OVER_SILOS: "Mean of the silos' values",
    }
    names = {label: ", ".join(name for name in labels if labels[name] == label) for label in openings}
    return [f"{openings[label]}: {listed}." for label, listed in names.items() if listed]


def may_be_auc(name: str, kind: str | None, details: Mapping[str, Any]) -> bool:
    """Whether a metric with an interval can be an AUC. The training silos' results do not have their kinds."""
    if kind is not None:
        return kind.partition(":")[0] in ("auc", "stratified_auc")
    return name != ACCURACY and "matrix" not in details


def describe_caveats(
    pooled: Mapping[str, Mapping[str, Any]], omitted: Mapping[str, int], with_interval: Collection[str] = ()
) -> Iterator[str]:
    """Yields a notice for each metric that leaves out silos or labels, lacks details, or may have changed."""
    for name, silos in omitted.items():
        yield f"the pooled {name} omits {silos} silo{'s' * (silos > 1)} with too few examples or no value for it"
    for name, details in pooled.items():
        if details.get("omittedLabels"):
            count = f"{details['omittedLabels']} of {details['labels']} labels"
            yield f"{name} excludes {count} without positive or without negative examples in any silo"
        if OWN_COUNT in details:
            yield f"only {details[OWN_COUNT]:,} of the examples have a value for {name}"
        if details.get(FEWER_EXAMPLES) and name not in omitted:
            yield f"some of the examples have no value for {name}, but are included in its number of examples"
        if details.get("clipped"):
            yield f"{name} {CLIPPED}"
        if "noInterval" in details:
            yield f"{name} has no interval: {details['noInterval']}"
        if details.get("moreValues") and name not in with_interval:  # an accuracy has one all the same
            yield (
                f"the values of {name} give no interval, curve or calibration, because a silo has more of them than "
                "the number of examples that it has reported"
            )
        if details.get("coarse"):
            yield (
                f"the pooled scores of {name} are so close together that binning can change the metric by more than "
                f"{TOLERANCE}; unless they are equal, spread them out in the same way in every silo"
            )


def list_caveats(record: Record) -> list[str]:
    """Returns the notices about one evaluation, in the training silos and in the test silos."""
    notices = list(describe_caveats(record.pooled, record.omitted))
    where = "" if record.is_of_evaluation_job else "in the test silos, "
    pooled = record.external
    of_pooled = list(describe_caveats(pooled.pooled, pooled.omitted, pooled.intervals)) if pooled else []
    notices += (where + text for text in of_pooled)
    for silo, own in record.test_silos.items():
        place = f"in {silo}, " if len(record.by_silo) > 1 else ""
        of_silo = describe_caveats(own.pooled, omitted={}, with_interval=own.intervals)
        notices += (place + text for text in of_silo if text not in of_pooled)
    notices += (where + text for text in _explain_rounding(record))
    has_several = sum(bool(own.metrics) for own in record.test_silos.values()) > 1
    if has_several and pooled and pooled.examples is None and not pooled.metrics:
        notices.append(where + NOT_POOLED)
    notices += _find_missing_variances(record)
    return list(dict.fromkeys(notices))


def _explain_rounding(record: Record) -> Iterator[str]:
    """Yields a notice for each cause of partial metrics."""
    pooled = record.external
    omits_silo = OMITS_SILO + (SMALL_SILO if record.by_silo else "")
    by_cause: dict[str, set[str]] = {PARTIAL: set(), omits_silo: set(), OLDER_RECORD: set()}
    omitted = pooled.omitted if pooled else {}
    for name in pooled.partial if pooled else ():
        by_cause[omits_silo if name in omitted else PARTIAL].add(name)
    for own in record.test_silos.values():
        for name in own.partial:
            if name in own.kinds:
                by_cause[PARTIAL].add(name)
            elif not (pooled and name in pooled.partial):
                by_cause[OLDER_RECORD].add(name)
    for cause, names in by_cause.items():
        if names:
            yield f"{', '.join(sorted(names))} {'has' if len(names) == 1 else 'have'} {cause}"


def _find_missing_variances(record: Record) -> Iterator[str]:
    """Yields a notice for each concordance of an evaluation job that lacks an interval for no other reason."""
    for results in filter(None, (record.external, *record.by_silo.values()) if record.is_of_evaluation_job else ()):
        for name, kind in results.kinds.items():
            has_reason = results.pooled.get(name, {}).keys() & {"noInterval", "clipped", "moreValues"}
            if kind == Concordance.pattern and not (name in results.intervals or has_reason):
                yield f"{name} has no interval: a silo's client has sent no variance"
