"""The plan that results from a reconcile of one FederatedClient."""

from dataclasses import dataclass, field
from typing import Any

Object = dict[str, Any]


@dataclass(frozen=True, slots=True)
class ClientPlan:
    """The result of reconciling one client.

    Attributes:
        actions: What the backend is to do, in order.
        status: The whole status to report to the hub, or None if the status has not changed.
        again: Seconds until the next reconcile, if nothing changes.
    """

    actions: tuple[object, ...] = ()
    status: Object | None = None
    again: float | None = None

    @property
    def writes(self) -> bool:
        return bool(self.actions) or self.status is not None


@dataclass(frozen=True, slots=True)
class Clocks:
    """The times that only the running agent knows, because they are not stored.

    Attributes:
        finished_since: When the agent first saw that the job had ended.
    """

    now: float
    finished_since: float | None = None
    pending_seconds: float = 0.0


@dataclass(slots=True)
class Draft:
    """A plan while it is being made."""

    actions: list[object] = field(default_factory=list)
    again: float | None = None

    def recheck_in(self, seconds: float | None) -> None:
        if seconds is not None:
            self.again = seconds if self.again is None else min(self.again, seconds)
