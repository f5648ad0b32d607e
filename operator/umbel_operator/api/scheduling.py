"""Reads from a pod whether it waits for a node, and says how long a command waits for its pod. Pure."""

from collections.abc import Mapping
from typing import Any

from umbel_operator.api.conditions import find, seconds

NEW_NODE_SECONDS = 600.0  # an autoscaler has started a node by then
PROMPT_SECONDS = 10.0  # a pod that fits on an existing node is scheduled within this time


def is_unschedulable(pod: Mapping[str, Any] | None) -> bool:
    return _scheduled(pod).get("status") == "False"


def allowed_start_seconds(pod: Mapping[str, Any] | None, usual: float) -> float:
    """Returns how long a pod may take to start: ``usual``, plus the time for a new node if it needs or needed one.

    The extra time still applies once the pod is scheduled, because a new node has to pull the whole image.
    """
    scheduled_at = _scheduled(pod).get("lastTransitionTime")
    created_at = ((pod or {}).get("metadata") or {}).get("creationTimestamp")
    was_late = bool(scheduled_at and created_at and seconds(scheduled_at) - seconds(created_at) > PROMPT_SECONDS)
    return usual + NEW_NODE_SECONDS if is_unschedulable(pod) or was_late else usual


def describe_unschedulable(pod: Mapping[str, Any] | None) -> str:
    """Returns the scheduler's own explanation. It may name nodes, so it must not leave the cluster."""
    return str(_scheduled(pod).get("message") or "no node fits it")


def _scheduled(pod: Mapping[str, Any] | None) -> Mapping[str, Any]:
    return find(((pod or {}).get("status") or {}).get("conditions"), "PodScheduled")
