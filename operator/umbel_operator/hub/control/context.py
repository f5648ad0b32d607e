"""What the loops of all jobs share."""

import asyncio
import time

from umbel_operator.hub.admin import Admin
from umbel_operator.hub.ca.hub_ca import HubCA
from umbel_operator.hub.control.executor import PlanExecutor
from umbel_operator.hub.control.reader import ApiReader
from umbel_operator.hub.control.turn_queue import TurnQueue
from umbel_operator.hub.planning import requeue_intervals
from umbel_operator.hub.settings import HubSettings
from umbel_operator.hub.silos.client_index import ClientIndex
from umbel_operator.hub.silos.silo_registry import SiloRegistry
from umbel_operator.kube import Kube
from umbel_operator.service.metrics import HubMetrics


class HubContext:
    """The connections, caches and settings that all jobs of an operator share.

    Attributes:
        reconciles: A semaphore that limits how many reconciles use the API server at the same time.
        polled: The uids of the jobs whose servers are polled.
    """

    def __init__(
        self,
        kube: Kube,
        ca: HubCA,
        silos: SiloRegistry,
        clients: ClientIndex,
        settings: HubSettings,
        metrics: HubMetrics,
        turns: TurnQueue,
    ) -> None:
        self.kube = kube
        self.ca = ca
        self.silos = silos
        self.clients = clients
        self.settings = settings
        self.metrics = metrics
        self.turns = turns
        self.admin = Admin(lambda: ca.context(time.time()))
        self.reader = ApiReader(kube)
        self.executor = PlanExecutor(kube, self.admin, settings)
        self.reconciles = asyncio.Semaphore(requeue_intervals.RECONCILES_AT_ONCE)
        self.polled: set[str] = set()
