"""Defines a trial: a test run of a job on one silo's data, which an administrator starts with `umbel agent try`.

All backends (process, container, pod and Slurm) take the same `Trial`.
"""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from typing import Any

from umbel.common.contracts.trial_messages import TrialRequest
from umbel_operator.agent.decisions import client_variables
from umbel_operator.agent.settings.site import SiteFile
from umbel_operator.agent.values.federatedclient import FederatedClient

POLL_SECONDS = 1.0


@dataclass(frozen=True, slots=True)
class Trial:
    """The inputs and output callbacks for one run of a job by this silo alone.

    Attributes:
        client: The FederatedClient that a hub would create for this silo, reduced to a single task (one rank).
        site: The silo's site file.
        request: What the trial's process should run.
        show: Receives the output of the trial's process.
        tell: Receives messages for the administrator.
    """

    client: FederatedClient
    site: SiteFile
    request: TrialRequest
    show: Callable[[bytes], None]
    tell: Callable[[str], None]

    def variables(self, **paths: Any) -> dict[str, str]:
        """Returns the environment variables for the trial's process: the table settings and the encoded request.

        The backend adds a client's other variables.

        Args:
            **paths: The request fields that depend on the backend, such as ``data`` and ``state``.
        """
        return client_variables.table(self.client, self.site) | replace(self.request, **paths).encode()

    async def wait_for_turn(self, count_others: Callable[[], Awaitable[int]]) -> None:
        """Waits until fewer than ``policy.maxClients`` clients and trials are ahead of this trial."""
        limit = self.site.policy.max_clients
        notified = False
        while limit is not None and await count_others() >= limit:
            if not notified:
                self.tell(f"waiting for its turn, since policy.maxClients is {limit}")
                notified = True
            await asyncio.sleep(POLL_SECONDS)
