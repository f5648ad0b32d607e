"""Converts the state in a checkpoint of any earlier release to today's form.

It works in memory. The checkpoint changes only when the server writes its state again, which is atomic.
"""

from collections.abc import Mapping
from typing import Any

from umbel.common.contracts.releases import is_newer
from umbel.manifest.changes import DEFAULTS
from umbel.manifest.fields.job import DEFAULTS_RELEASE
from umbel.server.curve import curve_of


def upgrade_state(stored: Mapping[str, Any]) -> dict[str, Any]:
    state = dict(stored)
    if board := state.get("board"):  # the first releases kept no best model and no curve
        state["board"] = {"best": {}, **board}
        if "curve" not in board:
            state["board"]["curve"] = list(curve_of(board["rounds"]))
    return state


def has_newer_defaults(stored: Mapping[str, Any]) -> bool:
    """Whether the job began with the defaults of a later release, which this one would silently replace."""
    return is_newer(stored.get("settings", {}).get(DEFAULTS, ""), than=DEFAULTS_RELEASE)
