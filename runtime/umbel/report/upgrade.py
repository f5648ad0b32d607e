"""Converts a round's record of any earlier release to today's form. The stored history stays as it is."""

from collections.abc import Mapping
from typing import Any

from umbel.aggregation.partial_metrics import coarsen_stored_evaluation

Json = Mapping[str, Any]


def upgrade_record(stored: Json) -> dict[str, Any]:
    """The test silos' results are coarsened too, as they would be before they are published today."""
    record = coarsen_stored_evaluation(stored)

    def list_kept_metrics(results: Json) -> Json:
        """Before 0.10, only the round listed the metrics that a closing round has kept."""
        return {"keptMetrics": record.get("keptMetrics") or (), **results} if "keptExamples" in results else results

    if record.get("external"):
        record["external"] = list_kept_metrics(record["external"])
    if record.get("bySilo"):
        record["bySilo"] = {silo: list_kept_metrics(own) for silo, own in record["bySilo"].items()}
    return record
