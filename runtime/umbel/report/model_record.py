"""Shows a model's record in the report."""

from __future__ import annotations

import html
import json
from collections.abc import Iterator

from umbel.provenance.record_file import NO_RECORD, Record
from umbel.report.records import LOSS
from umbel.report.units import in_rounds

TITLE = "How the model was made"
MADE_BY = {"Hub": "a job on a hub", "Run": "a local run", "Simulation": "a simulation"}


def record_section(record: Record | None) -> str:
    if record is None:
        return f'<section><h2>{TITLE}</h2><p class="note">The model {NO_RECORD}.</p></section>'
    rows = "".join(f"<dt>{html.escape(name)}</dt><dd>{html.escape(text)}</dd>" for name, text in _list_facts(record))
    manifest = html.escape(json.dumps(record["manifest"], indent=2, ensure_ascii=False))
    details = f"<details><summary>The manifest, without secrets</summary><pre>{manifest}</pre></details>"
    return f'<section><h2>{TITLE}</h2><dl class="settings">{rows}</dl>{details}</section>'


def _list_unmeasured(record: Record) -> list[str]:
    """Returns the metrics that a script's job has declared, and that its evaluated model lacks."""
    spec = record["manifest"]["spec"]
    metrics = record["metrics"]
    if not (spec["app"].get("script") and metrics["evaluate"]):
        return []
    declared = {metric["name"] for metric in spec.get("metrics", ())}
    return sorted(declared - {LOSS, *metrics["train"], *metrics["evaluate"]})


def _list_facts(record: Record) -> Iterator[tuple[str, str]]:
    """The page shows the metrics, the privacy spent and the silos elsewhere."""
    yield "made by", f"{MADE_BY.get(record['madeBy'], record['madeBy'])}, in {in_rounds(record['round'])}"
    if "restoredRound" in record:
        yield "weights", f"those of round {record['restoredRound']}, which the closing round has restored"
    if "keptMetrics" in record:
        kept = ", ".join(record["keptMetrics"])
        yield (
            "closing round",
            f"left the weights unchanged, so these keep their values from round {record['round'] - 1}: {kept}",
        )
    if missing := _list_unmeasured(record):
        advice = "after its training, a script publishes metrics only by `exchange` and then `report`"
        yield "declared, but not published for this model", f"{', '.join(missing)}; {advice}"
    yield "Umbel", ", then ".join(record["releases"])
    image = record["image"]
    if image:
        yield "image", image["name"] + ("" if image["digest"] else " (a tag, so its digest is not known)")
    if record["tensors"]:
        yield "digest of the shared tensors", record["tensors"]["digest"]
    if record["edits"]:
        yield "edited while it ran", ", ".join(f"{name} {value:.12g}" for name, value in record["edits"].items())
    if record["repeatable"]:
        yield "repeatable to the bit", "yes, with the same data, and code that is deterministic"
    else:
        yield "repeatable to the bit", f"not promised: {'; '.join(record['notRepeatableBecause'])}"
