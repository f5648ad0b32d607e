"""Reads what an agent reports in its Lease. Pure.

The silo writes the Lease and may put anything into it. A bad report may affect that silo's part in a job, but no other
silo.
"""

from __future__ import annotations

import json
from typing import Any

from umbel_operator import names
from umbel_operator.conditions import seconds, timestamp
from umbel_operator.hub.observed import Object

MAX_DATASETS = 256
MAX_CHARACTERS = 63  # the longest text in a Silo's status
SAID = "said"  # key of a trimmed Lease: the renewal time by the agent's own clock


def received(lease: Object, before: Object | None, now: float) -> dict[str, Any]:
    """Returns the trimmed Lease, with the time at which the hub saw it change, because an agent's clock may be minutes
    off. ``before``: its previous trimmed version; None at first, when only the agent's clock tells how old the Lease
    is."""
    said = (lease.get("spec") or {}).get("renewTime")
    notes = lease["metadata"].get("annotations") or {}
    report = {names.AGENT_REPORT: notes[names.AGENT_REPORT]} if names.AGENT_REPORT in notes else {}
    kept: dict[str, Any] = {"metadata": {"annotations": report}, "spec": {}}
    if not said:
        return kept
    if before is not None and before["spec"].get(SAID) == said:
        kept["spec"] = before["spec"]
    else:
        at = now if before is not None else min(_seconds(said), now)
        kept["spec"] = {"renewTime": timestamp(at), SAID: said}
    return kept


def _seconds(said: str) -> float:
    try:
        return seconds(said)
    except (ValueError, OverflowError):
        return 0.0


def report(lease: Object | None) -> dict[str, Any]:
    """Returns what the agent reports about its silo; {} if that cannot be read."""
    try:
        found = json.loads(((lease or {})["metadata"].get("annotations") or {})[names.AGENT_REPORT])
    except (KeyError, TypeError, ValueError, RecursionError):
        return {}
    return found if isinstance(found, dict) else {}


def text(report: dict[str, Any], key: str) -> str | None:
    said = report.get(key)
    return said[:MAX_CHARACTERS] if isinstance(said, str) and said.isprintable() else None


def max_clients(report: dict[str, Any]) -> int | None:
    said = report.get("maxClients")
    return said if isinstance(said, int) and said >= 1 else None


def datasets(report: dict[str, Any]) -> tuple[str, ...] | None:
    """Returns each name once, as the API server requires; None if the agent does not report its datasets."""
    found = report.get("datasets")
    if not isinstance(found, list):
        return None
    fitting = {name for name in found if isinstance(name, str) and len(name) <= MAX_CHARACTERS and name.isprintable()}
    return tuple(sorted(fitting)[:MAX_DATASETS])
