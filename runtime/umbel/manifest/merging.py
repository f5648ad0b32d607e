"""Merges a silo's own settings into those of the job."""

from collections.abc import Mapping
from typing import Any

DATA_KEY = "umbel.dev/data"  # under which spec.data is among the settings
PREPARED = "prepared"  # below DATA_KEY: the result of spec.prepare, as JSON text
PREPARATION_KEY = "umbel.dev/prepare"  # under which the program of a preparation finds its terms
ROLE_KEY = "umbel.dev/role"  # among the settings of a test silo


def merge(common: Mapping[str, Any], own: Mapping[str, Any]) -> dict[str, Any]:
    """Returns ``common`` overridden by ``own``.

    Two mappings are merged key by key, at every depth. Any other value is replaced.
    """
    merged = dict(common)
    for key, value in own.items():
        below = common.get(key)
        if isinstance(below, Mapping) and isinstance(value, Mapping):
            merged[key] = merge(below, value)
        else:
            merged[key] = value
    return merged
