"""The error for a script that uses `umbel.script` wrongly."""

from __future__ import annotations

from umbel.sdk.api import Unsuitable


class ScriptError(Unsuitable):
    """The script cannot be federated as it is written. Its silo adds the script's line to the text."""
