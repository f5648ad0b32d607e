"""Reads what an agent reports in its Lease. Pure.

The silo writes the Lease and may put anything into it. A bad report may affect that silo's part in a job, but no other
silo.
"""

import json
from typing import Any

from umbel_operator.api import names
from umbel_operator.api.conditions import seconds, timestamp
from umbel_operator.hub.observed import Object

MAX_DATASETS = 256
MAX_CHARACTERS = 63  # the longest text in a Silo's status
AGENT_TIME = "said"  # key of a trimmed Lease: the renewal time by the agent's own clock


def received(lease: Object, before: Object | None, now: float) -> dict[str, Any]:
    """Returns the trimmed Lease, with the time at which the hub saw it change.

    The hub's time is used because an agent's clock may be minutes off.

    Args:
        before: The previous trimmed version. None for the first version, whose age only the agent's clock can tell.
    """
    agent_time = (lease.get("spec") or {}).get("renewTime")
    annotations = lease["metadata"].get("annotations") or {}
    report = {names.AGENT_REPORT: annotations[names.AGENT_REPORT]} if names.AGENT_REPORT in annotations else {}
    trimmed: dict[str, Any] = {"metadata": {"annotations": report}, "spec": {}}
    if not agent_time:
        return trimmed
    if before is not None and before["spec"].get(AGENT_TIME) == agent_time:  # it has not been renewed
        trimmed["spec"] = before["spec"]
    else:
        renewed_at = now if before is not None else min(_seconds_or_zero(agent_time), now)
        trimmed["spec"] = {"renewTime": timestamp(renewed_at), AGENT_TIME: agent_time}
    return trimmed


def _seconds_or_zero(agent_time: str) -> float:
    try:
        return seconds(agent_time)
    except ValueError, OverflowError:
        return 0.0


def report(lease: Object | None) -> dict[str, Any]:
    """Returns what the agent reports about its silo; {} if that cannot be read."""
    try:
        parsed = json.loads(((lease or {})["metadata"].get("annotations") or {})[names.AGENT_REPORT])
    except KeyError, TypeError, ValueError, RecursionError:
        return {}
    return parsed if isinstance(parsed, dict) else {}


def text(report: dict[str, Any], key: str) -> str | None:
    value = report.get(key)
    return value[:MAX_CHARACTERS] if isinstance(value, str) and value.isprintable() else None


def max_clients(report: dict[str, Any]) -> int | None:
    limit = report.get("maxClients")
    return limit if isinstance(limit, int) and limit >= 1 else None


def datasets(report: dict[str, Any]) -> tuple[str, ...] | None:
    """Returns each name once, as the API server requires; None if the agent does not report its datasets."""
    listed = report.get("datasets")
    if not isinstance(listed, list):
        return None
    valid = {name for name in listed if isinstance(name, str) and len(name) <= MAX_CHARACTERS and name.isprintable()}
    return tuple(sorted(valid)[:MAX_DATASETS])
