"""The results that a job publishes only when it ends, and their file.

Each line of the file has a ``round``, and the parts of that round's record that `umbel.core.gate` has held back.
"""

import json
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from umbel.common import files

RESULTS_FILE = "results.jsonl"  # beside history.jsonl

Json = Mapping[str, Any]


def write_results(folder: Path, results: Sequence[Json]) -> None:
    """Replaces the file, or removes it if there are no results. Raises OSError."""
    if results:
        lines = "".join(json.dumps(result, separators=(",", ":")) + "\n" for result in results)
        files.replace(folder / RESULTS_FILE, lines.encode(), durable=True)
    else:
        (folder / RESULTS_FILE).unlink(missing_ok=True)


def read_results(folder: Path) -> list[Json]:
    try:
        return parse_results((folder / RESULTS_FILE).read_bytes())
    except FileNotFoundError:
        return []


def parse_results(content: str | bytes) -> list[Json]:
    """Skips damaged lines, since the history is complete without them."""
    results: list[Json] = []
    for line in content.splitlines():
        try:
            result = json.loads(line)
        except ValueError:
            continue
        if isinstance(result, dict) and "round" in result:
            results.append(result)
    return results


def add_results(record: Json, results: Sequence[Json]) -> Json:
    """Returns a round's record with the final results of its evaluation."""
    for result in results:
        if result["round"] == record["round"] and record.get("evaluation"):
            merged = _merge(record, result)
            # A round can have several records, and figures belong only to those that show their metrics.
            record = merged if _shows_its_figures(merged) else record
    return record


def _shows_its_figures(record: Json) -> bool:
    external = record.get("external", {})
    tables = ((record, record["evaluate"]), (external, external.get("metrics", {})))
    return all(name in values for results, values in tables for name in results.get("pooled", ()))


def _merge(published: Any, added: Any) -> Any:
    if isinstance(published, Mapping) and isinstance(added, Mapping):
        return {**published, **{key: _merge(published.get(key), value) for key, value in added.items()}}
    return added
