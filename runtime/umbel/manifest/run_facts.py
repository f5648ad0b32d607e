"""Converts the run.json of any earlier release to today's form, in memory, and refuses that of a newer release."""

from collections.abc import Mapping
from importlib import metadata
from pathlib import Path
from typing import Any

from umbel.common.contracts.releases import is_newer
from umbel.manifest.errors import Fault, JobError
from umbel.manifest.migration import FIRST_DEFAULTS


def upgrade_facts(stored: Mapping[str, Any], run: Path) -> dict[str, Any]:
    """Returns the facts of the run in this folder.

    Raises:
        JobError: A newer release has begun the run. This one would give it other defaults.
    """
    versions = stored.get("versions")
    began_with = str(versions.get("umbel", "")) if isinstance(versions, Mapping) else ""
    installed = metadata.version("umbel")
    if is_newer(began_with, than=installed):
        fault = f"is a run of Umbel {began_with:.40}, and this is Umbel {installed}"
        raise JobError([Fault(str(run), fault, "upgrade Umbel to open it")])
    return {"sorted_config": False, "defaults": FIRST_DEFAULTS, **stored}
