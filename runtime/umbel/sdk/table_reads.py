"""Finds code that trains on a table's raw values, although the job's scaling was computed from converted ones.

A site's ``localValues`` apply to the preparation and to `umbel.read_table`, but to no other reader.
"""

from pathlib import Path

from umbel.common.contracts.failure_codes import LOCAL_VALUES_BYPASSED
from umbel.sdk.api import WrongResult
from umbel.sdk.context import Context, Dataset

_read_paths: set[Path | None] = set()  # of the datasets that this process has read with `umbel.read_table`


def note_read(dataset: Dataset) -> None:
    _read_paths.add(dataset.path)


def require_local_values_applied(ctx: Context) -> None:
    """Checks a call of the user's code that has just returned.

    After round 1, a restarted client may load its own copy of the converted table, so later calls are not checked.

    Raises:
        WrongResult: The site converts a scaled feature, and the code has not used `umbel.read_table`.
    """
    local_values = (ctx.dataset.table or {}).get("localValues")
    if not local_values or ctx.round > 1 or ctx.dataset.path in _read_paths:
        return
    if not ctx.data.prepared_json or "means" not in ctx.data.prepared:
        return
    converted = [name for name in ctx.data.features if _key(name) in map(_key, local_values)]
    if converted:
        raise WrongResult(LOCAL_VALUES_BYPASSED, ", ".join(converted))


def _key(column: str) -> str:
    return "_".join(column.casefold().split())
