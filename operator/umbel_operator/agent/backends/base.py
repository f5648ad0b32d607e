"""What the agent needs from a backend, which runs the clients."""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Protocol

from umbel.errors import UmbelError
from umbel_operator.agent.federatedclient import FederatedClient
from umbel_operator.agent.managed_client import ManagedClient
from umbel_operator.agent.plan import ClientPlan
from umbel_operator.agent.settings.site import SiteFile

UNREACHABLE = "SiloUnreachable"
TROUBLE_SECONDS = 20.0


class BackendError(UmbelError):
    """A backend could not do what it was told. ``reason``: a constant for the hub. ``message``: also for the hub, so it
    must not reveal anything about the silo; the cause is in the agent's log. ``patience``: seconds in which the trouble
    may pass by itself before the hub is told."""

    def __init__(self, reason: str, message: str, *, temporary: bool, patience: float = TROUBLE_SECONDS) -> None:
        super().__init__(message)
        self.reason = reason
        self.message = message
        self.patience = patience if temporary else 0.0


class Backend(Protocol):
    """The interface of a place where clients run: Kubernetes, Slurm or plain processes.

    `reconcile` decides what to start and stop, and `execute` does it. Clients that an earlier agent has started need no
    special treatment, because `observe` finds them. Every method raises BackendError.
    """

    name: str

    async def observe(self, name: str, client: FederatedClient | None, site: SiteFile) -> ManagedClient:
        """Observes the client called ``name``. ``client``: its FederatedClient, None if that is gone."""
        ...

    async def execute(self, plan: ClientPlan) -> None:
        """Carries out the plan's actions in order."""
        ...

    async def known(self) -> Collection[str]:
        """Returns the names of the clients that still have something in the silo to be removed."""
        ...

    async def count_trials(self) -> int:
        """Returns how many trials of `umbel agent try` take a client's turn now."""
        ...

    async def remove_abandoned_snapshots(self) -> None:
        """Removes the snapshots of trials that were killed."""
        ...

    async def watch(self, changed: Callable[[str], None]) -> None:
        """Runs forever, and calls ``changed`` with the name of each client that has changed."""
        ...
