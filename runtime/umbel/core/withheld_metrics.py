"""Explains why an evaluation has not published a metric, for the job's warnings."""

from __future__ import annotations

from collections.abc import Mapping

from umbel.aggregation.release import BELOW_MIN_COHORT, BELOW_MIN_EXAMPLES, INCONSISTENT, NOT_FINITE
from umbel.aggregation.subgroup_rows import AFTER_DROPOUTS
from umbel.core.round_record import RoundRecord
from umbel.job import FederatedJob
from umbel.manifest.fields.rounds import LOSS
from umbel.sdk.pooled import TOO_LARGE

# These need a change of the code, so every job warns about them.
CODE_FAULTS = {
    TOO_LARGE: "a silo's counts exceed the size limit; round the scores, or use fewer classes, subgroups or metrics",
    INCONSISTENT: "the silos differ in its function, its arguments or their number of labels; measure it alike",
}
# An evaluation job has no other result than its metrics, so it also warns about these.
THRESHOLDS = {
    BELOW_MIN_COHORT: "fewer than spec.privacy.minCohort silos have reported a value",
    BELOW_MIN_EXAMPLES: "its examples, its events or the examples of one class are fewer than spec.privacy.minExamples",
    NOT_FINITE: "it is undefined or infinite on the pooled data, like the AUC of one class",
}
WITHOUT_VALUE = " (a silo has none without examples, or for a concordance without a comparable pair)"
IN_NO_SILO = "no silo has a value with spec.privacy.minExamples examples, and as many of each class"


def explain_withheld(job: FederatedJob, record: RoundRecord, reasons: Mapping[str, str]) -> dict[str, str]:
    """Returns a cause for each metric or subgroup variable to warn about, given `ReleasedMetrics.reasons`."""
    spec = job.spec
    causes = {name: CODE_FAULTS[reason] for name, reason in reasons.items() if reason in CODE_FAULTS}
    if not (spec.only_evaluates and record.external["silos"]):
        return causes
    published = set(record.external["metrics"])
    is_pooled = len(spec.silos) >= spec.privacy.min_cohort
    if not is_pooled:
        published = {name for results in record.by_silo.values() for name in results["metrics"]}
    # Every job has the loss, whether or not its author wants it.
    wanted = {metric.name for metric in spec.metrics} - {LOSS}
    if LOSS in reasons or not wanted:
        wanted.add(LOSS)
    for name in wanted - published - causes.keys():
        reason = reasons.get(name, BELOW_MIN_COHORT)
        causes[name] = THRESHOLDS[reason] if is_pooled else IN_NO_SILO
        if reason == BELOW_MIN_COHORT and spec.results.by_silo and is_pooled:
            causes[name] += " that rests on spec.privacy.minExamples examples"
        if reason == BELOW_MIN_COHORT and spec.privacy.secure_aggregation == "Quorum":
            causes[name] += AFTER_DROPOUTS
        if reason == BELOW_MIN_COHORT and is_pooled:
            causes[name] += WITHOUT_VALUE
    for variable, rows in record.subgroups.items():
        if "withheld" in rows:
            causes[f"the subgroups of {variable}"] = rows["withheld"]
    return causes
