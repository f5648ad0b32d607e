"""The pooled metrics that scripts get back from `report`, and those of a closing round.

A closing round that leaves the model unchanged evaluates the same model a second time, usually on a test set. It adds
new metric names, and the names of the round before keep their values.
"""

from collections.abc import Collection, Mapping
from dataclasses import replace
from typing import Any

from umbel.aggregation.partial_metrics import PARTIAL, coarsen_stored_evaluation
from umbel.aggregation.release import ReleasedMetrics
from umbel.core.round_record import BY_METRIC, RoundRecord

# The values of `RoundRecord.closing`.
CHANGED = "Changed"
UNCHANGED = "Unchanged"

KEPT_EXAMPLES = "keptExamples"  # beside "examples" in a record: the number of examples behind the kept metrics


class PublishedMetrics:
    """The exact values that the server sends to scripts with each task.

    Args:
        saved: The coordinator's saved state, or {} for a new job.

    Attributes:
        values: The last value of each metric. After a closing round it has only that round's new values, so that a
            script cannot mistake a validation result for that of its test set.
    """

    def __init__(self, saved: Mapping[str, Any]) -> None:
        self.values: Mapping[str, float] = saved.get("published", {})
        evaluated = [record for record in saved.get("board", {}).get("rounds", ()) if list_evaluated(record)]
        self._previous: Mapping[str, Any] = coarsen_stored_evaluation(evaluated[-1]) if evaluated else {}

    def find_kept(self, record: RoundRecord) -> list[str]:
        """Returns the names that keep their values from the round before, given the record of a new evaluation."""
        follows_evaluation = self._previous.get("round") == record.round - 1
        if record.closing == UNCHANGED and record.evaluation["silos"] and follows_evaluation:
            return list_evaluated(self._previous)
        return []

    def add(self, record: RoundRecord, released: ReleasedMetrics) -> ReleasedMetrics:
        """Takes in an evaluation whose record has passed the gate, and returns the part that may decide anything."""
        if not record.closing:
            self.values = {**self.values, **released.values}
            self._previous = record.to_json()
            return released
        kept = self.find_kept(record)
        if kept:
            _carry_over(self._previous, record, kept)
        self.values = {name: value for name, value in released.values.items() if name not in kept}
        return replace(released, values=dict(self.values))

    def complete_late_test(self, record: RoundRecord) -> None:
        """Adds the released results of the same model to the record of an evaluation that only test silos have done."""
        previous = self._previous
        if previous.get("round") != record.round:
            return
        record.evaluate = dict(previous["evaluate"])
        record.evaluation = dict(previous["evaluation"])
        record.held_back = list(previous.get("heldBack", ()))
        record.pooled = dict(previous.get("pooled", {}))
        record.omitted = dict(previous.get("omitted", {}))
        record.noise = dict(previous.get("noise", {}))
        record.by_silo = dict(sorted({**previous.get("bySilo", {}), **record.by_silo}.items()))
        if previous.get("external", {}).get("silos", 0) > record.external["silos"]:
            record.external = dict(previous["external"])


def list_evaluated(record: Mapping[str, Any]) -> list[str]:
    """Returns the names of a stored record's evaluated metrics, also of those that it does not show."""
    return sorted({*record["evaluate"], *record.get("heldBack", ())})


def _carry_over(previous: Mapping[str, Any], record: RoundRecord, names: list[str]) -> None:
    """Copies all that the ``previous`` record has about these metrics: pooled, by silo, and of the test silos."""
    record.kept_metrics = names
    record.evaluate = _replace_entries(record.evaluate, previous["evaluate"], names)
    record.held_back = sorted({*record.held_back, *names} - record.evaluate.keys())
    record.pooled = _replace_entries(record.pooled, previous.get("pooled", {}), names)
    record.omitted = _replace_entries(record.omitted, previous.get("omitted", {}), names)
    if "examples" in previous["evaluation"]:
        record.evaluation[KEPT_EXAMPLES] = previous["evaluation"]["examples"]
    for silo, results in previous.get("bySilo", {}).items():
        record.by_silo[silo] = _merge_results(record.by_silo.get(silo, {"role": results["role"]}), results, names)
    record.by_silo = dict(sorted(record.by_silo.items()))
    if "external" in previous:
        record.external = _merge_results(record.external, previous["external"], names)


def _merge_results(new: Mapping[str, Any], previous: Mapping[str, Any], names: Collection[str]) -> dict[str, Any]:
    """Returns the results of one silo, or of the test silos, with their previous entries for these metrics."""
    merged: dict[str, Any] = {"examples": None, "metrics": {}, "intervals": {}, **new}
    kept = previous["metrics"].keys() & set(names)
    for key in BY_METRIC:
        if key in merged or key in previous:
            merged[key] = _replace_entries(merged.get(key, {}), previous.get(key, {}), kept)
    if kept:
        merged[KEPT_EXAMPLES] = previous["examples"]
        merged["keptMetrics"] = sorted(kept)
    partial = (set(merged.pop(PARTIAL, ())) - kept) | (set(previous.get(PARTIAL, ())) & kept)
    if partial:
        merged[PARTIAL] = sorted(partial)
    return merged


def _replace_entries(new: Mapping[str, Any], previous: Mapping[str, Any], names: Collection[str]) -> dict[str, Any]:
    """Takes the entries of these metrics from ``previous``. A key is a metric's name, or has the form BASELINE:NAME."""
    entries = {key: value for key, value in new.items() if key.rpartition(":")[2] not in names}
    return entries | {key: value for key, value in previous.items() if key.rpartition(":")[2] in names}
