"""The errors for a script that uses `umbel.script` wrongly."""

from __future__ import annotations

from umbel.sdk.api import Unsuitable


class ScriptError(Unsuitable):
    """The script cannot be federated as it is written. Its silo adds the script's line to the text."""


class FrozenChanged(ScriptError):
    """A weight that ``send_frozen=False`` keeps in the silo is no longer frozen, or has other values."""

    def __init__(self, name: str, change: str) -> None:
        super().__init__(
            f"the frozen weight {name!r} {change}, but send_frozen=False keeps it in the silo; remove that argument, "
            "or freeze only the weights that never change"
        )
