"""Explains why an evaluation has not published a metric, for the job's warnings."""

from collections.abc import Mapping

from umbel.aggregation.release import (
    BELOW_MIN_COHORT,
    BELOW_MIN_EXAMPLES,
    INCONSISTENT,
    LACKS_EXAMPLES,
    LACKS_SILO,
    NOT_FINITE,
)
from umbel.aggregation.subgroup_rows import AFTER_DROPOUTS
from umbel.core.round_record import RoundRecord
from umbel.job import FederatedJob
from umbel.manifest.fields.job import Spec
from umbel.manifest.fields.rounds import LOSS
from umbel.sdk.pooled import TOO_LARGE

# Only a change to the job's code fixes these, so every job warns about them.
CODE_FAULTS = {
    TOO_LARGE: "a silo's counts exceed the size limit; use fewer metrics, subgroup levels or classes",
    INCONSISTENT: "the silos differ in its function, its arguments or their number of labels; measure it alike",
    LACKS_SILO: "a silo has no value for it, or one that is not finite; let every silo report it",
    LACKS_EXAMPLES: "it covers only some of the reported examples; measure all metrics on the same examples",
}
# Metrics are an evaluation job's only result, so such a job also warns about these.
THRESHOLDS = {
    BELOW_MIN_COHORT: "fewer than spec.privacy.minCohort silos have reported a value",
    BELOW_MIN_EXAMPLES: "its examples, its events or the examples of one class are fewer than spec.privacy.minExamples",
    NOT_FINITE: "it is undefined or infinite on the pooled data, like the AUC of one class",
}
WITHOUT_VALUE = " (a silo has none without examples, or for a concordance without a comparable pair)"
ON_ENOUGH = ", on at least spec.privacy.minExamples examples"
IN_NO_SILO = "no silo has a value with spec.privacy.minExamples examples, and as many of each class"


def explain_withheld(job: FederatedJob, record: RoundRecord, reasons: Mapping[str, str]) -> dict[str, str]:
    """Returns the text of a warning for each withheld metric or subgroup variable that deserves one.

    Args:
        reasons: Why each metric was withheld, from `ReleasedMetrics.reasons` and `MetricGate.incomplete`.
    """
    spec = job.spec
    causes = {name: CODE_FAULTS[reason] for name, reason in reasons.items() if reason in CODE_FAULTS}
    if spec.results.by_silo:
        causes |= {name: causes[name] + ON_ENOUGH for name, reason in reasons.items() if reason == LACKS_SILO}
    if not (spec.only_evaluates and record.external["silos"]):
        return causes
    # A job with fewer silos than minCohort has no pooled results, only results by silo.
    is_pooled = len(spec.silos) >= spec.privacy.min_cohort
    if is_pooled:
        published = set(record.external["metrics"])
    else:
        published = {name for results in record.by_silo.values() for name in results["metrics"]}
    for name in _expected_metrics(spec, reasons) - published - causes.keys():
        causes[name] = _explain_threshold(spec, reasons.get(name, BELOW_MIN_COHORT), is_pooled=is_pooled)
    for variable, rows in record.subgroups.items():
        if "withheld" in rows:
            causes[f"the subgroups of {variable}"] = rows["withheld"]
    return causes


def _expected_metrics(spec: Spec, reasons: Mapping[str, str]) -> set[str]:
    """Returns the metrics that the author expects.

    Every job declares the loss implicitly. So the loss is expected only if silos have reported it, or if the job has no
    other metric.
    """
    expected = {metric.name for metric in spec.metrics} - {LOSS}
    if LOSS in reasons or not expected:
        expected.add(LOSS)
    return expected


def _explain_threshold(spec: Spec, reason: str, *, is_pooled: bool) -> str:
    cause = THRESHOLDS[reason] if is_pooled else IN_NO_SILO
    if reason != BELOW_MIN_COHORT:
        return cause
    if is_pooled and spec.results.by_silo:
        cause += " that rests on spec.privacy.minExamples examples"
    if spec.privacy.secure_aggregation == "Quorum":
        cause += AFTER_DROPOUTS
    if is_pooled:
        cause += WITHOUT_VALUE
    return cause
