"""What the agent needs from a backend, which runs the clients."""

from collections.abc import Callable, Collection
from typing import Protocol

from umbel_operator.agent.settings.site import SiteFile
from umbel_operator.agent.values.federatedclient import FederatedClient
from umbel_operator.agent.values.managed_client import ManagedClient
from umbel_operator.agent.values.plan import ClientPlan


class Backend(Protocol):
    """The interface of a place where clients run: Kubernetes, Slurm or plain processes.

    `reconcile` decides what to start and stop, and `execute` does it. Clients that an earlier agent has started need no
    special treatment, because `observe` finds them. Every method raises BackendError.
    """

    name: str

    async def observe(self, name: str, client: FederatedClient | None, site: SiteFile) -> ManagedClient:
        """Observes the client called ``name``.

        Args:
            client: The client's FederatedClient, or None if that was deleted.
        """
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
