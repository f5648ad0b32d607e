"""Tells the hub of a client whose image is being pulled, so that round 1 waits for it. Pure."""

from dataclasses import replace

from umbel.common.contracts.image_pull import PULLING_SECONDS
from umbel.status import reasons
from umbel_operator.agent.values.managed_client import Diagnosis, not_ready

QUIET_SECONDS = 30.0  # most clients have started by then, and need no further report


def while_pulling(pending: Diagnosis, seconds: float, *, seconds_without_node: float = 0.0) -> Diagnosis:
    """Returns the diagnosis of a client that waits for its image, and for which no error is known.

    Args:
        pending: The diagnosis while the start may still be an ordinary one.
        seconds: How long the client has been starting.
        seconds_without_node: The part of that time that does not count toward the limit of a pull.
    """
    if seconds < QUIET_SECONDS:
        return replace(pending, again=QUIET_SECONDS - seconds)
    seconds_left = PULLING_SECONDS - (seconds - seconds_without_node)
    if seconds_left <= 0:
        return not_ready(reasons.STILL_PENDING, f"the client has not started in {PULLING_SECONDS / 3600:.0f} hours")
    return not_ready(reasons.PULLING_IMAGE, "the job's image is being pulled, or its container prepared", seconds_left)
