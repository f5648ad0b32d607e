"""Decides whether a paused client stays paused, and what the hub is told about the pause. Pure.

1. A hub that wakes clients sets ``spec.pausing`` for each silo whose site file has `policy.pauseAfterSeconds`.
2. The client exits. The agent reports an ID of this pause in ``status.pause``.
3. When the job has work for the client, the hub copies that ID to ``spec.pausing.wake``, and the agent starts it.

Each step depends only on stored state, so neither a restart nor a missed event can lose a wake-up.
"""

from umbel.status import reasons
from umbel_operator.agent.values.federatedclient import FederatedClient
from umbel_operator.agent.values.managed_client import Diagnosis, not_ready
from umbel_operator.api.conditions import Condition


def stays_paused(client: FederatedClient, pause: str) -> bool:
    """Whether the client is paused, and the hub is going to wake it but has not done so yet."""
    return bool(pause) and client.wake is not None and client.wake != pause


def diagnose_pause(client: FederatedClient, pause: str) -> Diagnosis:
    if stays_paused(client, pause):
        return not_ready(reasons.PAUSED, "the client is paused until the job has work for it")
    return not_ready(reasons.PENDING, "the client is starting after a pause")


def pause_to_report(client: FederatedClient, pause: str, ready: Condition) -> str:
    """Returns ``status.pause``. It stays until the client runs again or has a fault, so that the hub does not warn
    about a client that is waking up."""
    if client.wake is None or not reasons.look_up(ready.reason).is_wait:
        return ""
    return pause or str(client.status.get("pause", ""))
