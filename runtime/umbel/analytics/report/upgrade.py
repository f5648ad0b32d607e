"""Converts the result of an analysis of any earlier release to today's form. The stored file stays as it is."""

import copy
from collections.abc import Iterator, Mapping
from typing import Any

from umbel.status.decoder import upgrade_step_fault

SHARE_STEP = 0.01  # to which 0.4 rounded every weighted share


def upgrade_result(stored: Mapping[str, Any]) -> dict[str, Any]:
    result = copy.deepcopy(dict(stored))
    for step in result["steps"]:
        if "failed" in step:
            step["failed"] = upgrade_step_fault(step["failed"])
        elif step["step"] == "survival":
            for curve in step.get("curves", ()):  # 0.2 had no fixed times
                curve.setdefault("times", [])
        elif step["step"] == "describe":
            for summary in _walk(step):
                if isinstance(summary.get("shares"), list):
                    summary.setdefault("shareSteps", [SHARE_STEP] * len(summary["shares"]))
    return result


def _walk(value: Any) -> Iterator[dict[str, Any]]:
    """Yields every mapping in a JSON value."""
    for inner in value.values() if isinstance(value, dict) else value if isinstance(value, list) else ():
        yield from _walk(inner)
    if isinstance(value, dict):
        yield value
