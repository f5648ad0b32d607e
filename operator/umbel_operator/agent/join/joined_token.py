"""The access of a silo that has joined. The join service renews it, or says that the silo was removed."""

import time
from collections.abc import Callable

from umbel_operator import kube
from umbel_operator.agent.decisions.joining import HubMembership
from umbel_operator.agent.join import client
from umbel_operator.agent.join.credentials import HubCredentials
from umbel_operator.agent.storage.membership import MembershipStore
from umbel_operator.service import logs
from umbel_operator.tunnel.dial import Entrance


class JoinedToken:
    """A `TokenSource` for a silo that has joined by invitation.

    Args:
        credentials: The kubeconfig that the agent's connection to the hub uses.
    """

    refused = "the hub does not accept this silo's token; its join service is asked"
    asks_when_refused = True

    def __init__(self, membership: HubMembership, store: MembershipStore, credentials: HubCredentials) -> None:
        self._membership = membership
        self._store = store
        self._credentials = credentials
        credentials.adopt(membership.kubeconfig)

    def entrance(self) -> Callable[[], Entrance] | None:
        """Returns a function for the hub's entrance, whose CAs a renewal may change; None if the silo uses none."""
        first = self._membership.entrance()
        return None if first is None else lambda: self._membership.entrance() or first

    async def renew(self, hub: kube.Kube, namespace: str) -> None:
        """Renews the access with the registered key, which works also after token and certificate have expired. Raises
        JoinError, and ApiError from the silo's own cluster."""
        self._membership = await client.renew(self._membership, time.time())
        self._credentials.adopt(self._membership.kubeconfig)
        await self._store.save(self._membership)
        logs.info("the hub gave a new token")

    async def leave(self) -> None:
        """Removes everything that could be used at the hub."""
        await self._store.save(self._membership.left())
