"""Shows a model's record in the report."""

import html
import json
from collections.abc import Iterator

from umbel.provenance.record_file import NO_RECORD, Record
from umbel.report.records import LOSS
from umbel.report.units import in_rounds

TITLE = "Model provenance"
MADE_BY = {"Hub": "a job on a hub", "Run": "a local run", "Simulation": "a simulation"}


def record_section(record: Record | None) -> str:
    if record is None:
        return f'<section><h2>{TITLE}</h2><p class="note">The model {NO_RECORD}.</p></section>'
    rows = "".join(f"<dt>{html.escape(name)}</dt><dd>{html.escape(text)}</dd>" for name, text in _list_facts(record))
    manifest = html.escape(json.dumps(record["manifest"], indent=2, ensure_ascii=False))
    details = f"<details><summary>Manifest (secrets removed)</summary><pre>{manifest}</pre></details>"
    return f'<section><h2>{TITLE}</h2><dl class="settings">{rows}</dl>{details}</section>'


def _list_unmeasured(record: Record) -> list[str]:
    """Returns the metrics that a script's job has declared, and that its evaluated model lacks."""
    spec = record["manifest"]["spec"]
    metrics = record["metrics"]
    if not (spec["app"].get("script") and metrics["evaluate"]) or "missingSilos" in record:
        return []
    declared = {metric["name"] for metric in spec.get("metrics", ())}
    return sorted(declared - {LOSS, *metrics["train"], *metrics["evaluate"]})


def _list_facts(record: Record) -> Iterator[tuple[str, str]]:
    """The page shows the metrics, the privacy spent and the silos elsewhere."""
    yield "created by", f"{MADE_BY.get(record['madeBy'], record['madeBy'])}, in {in_rounds(record['round'])}"
    if "restoredRound" in record:
        yield "weights", f"from round {record['restoredRound']}, restored in the closing round"
    if "keptMetrics" in record:
        kept = ", ".join(record["keptMetrics"])
        yield (
            "closing round",
            f"left the weights unchanged, so these metrics keep their values from round {record['round'] - 1}: {kept}",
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
        yield "changed during the job", ", ".join(f"{name} {value:.12g}" for name, value in record["edits"].items())
    if record["repeatable"]:
        yield "bitwise reproducible", "yes, given the same data and deterministic code"
    else:
        yield "bitwise reproducible", f"not guaranteed: {'; '.join(record['notRepeatableBecause'])}"
