"""The whole agent with real workers, and a hub and a silo in memory."""

import asyncio
import copy
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from unit.operator.agent.hub_tokens import token
from unit.operator.agent.silo import NAME, World

from umbel_operator import kube
from umbel_operator.agent.approvals.queue import ApprovalQueue
from umbel_operator.agent.audit.log import Audit
from umbel_operator.agent.join.credentials import HubCredentials, RenewedToken, TokenSource
from umbel_operator.agent.loop.agent import Agent, AgentIdentity
from umbel_operator.agent.loop.metrics import AgentMetrics
from umbel_operator.agent.loop.worker import AgentContext
from umbel_operator.agent.settings.site import SiteFile
from umbel_operator.agent.storage.audit_record import AuditRecord
from umbel_operator.agent.storage.privacy import PrivacyFolder
from umbel_operator.agent.values.backend_error import BackendError
from umbel_operator.agent.values.federatedclient import FederatedClient
from umbel_operator.agent.values.managed_client import ManagedClient
from umbel_operator.agent.values.plan import ClientPlan
from umbel_operator.kube.kubeconfig import Access

Object = dict[str, Any]


class Hub:
    """The methods of Kube that an agent calls."""

    def __init__(self) -> None:
        self.clients: dict[str, Object] = {}
        self.events: asyncio.Queue[tuple[str, Object]] = asyncio.Queue()
        self.leases: list[Object] = []
        self.version = 1
        self.statuses = 0
        self.fault: kube.ApiError | None = None
        self.access = Access("https://hub.example.org", token=None)

    async def request(self, method: str, path: str, *, body: Object) -> Object:
        self._check()
        assert (method, path) == (
            "POST",
            "/api/v1/namespaces/umbel-silo-hospital-a/serviceaccounts/umbel-agent/token",
        )
        assert body["spec"] == {"expirationSeconds": 86_400}
        return {"status": {"token": token(time.time())}}

    def put(self, obj: Object) -> None:
        self.version += 1
        obj["metadata"]["resourceVersion"] = str(self.version)
        known = obj["metadata"]["name"] in self.clients
        self.clients[obj["metadata"]["name"]] = obj
        self.events.put_nowait(("MODIFIED" if known else "ADDED", copy.deepcopy(obj)))

    def remove(self, name: str) -> None:
        self.events.put_nowait(("DELETED", self.clients.pop(name)))

    async def watch(self, *_: Any, **__: Any) -> AsyncIterator[tuple[str, Object]]:
        for obj in list(self.clients.values()):
            yield "LISTED", copy.deepcopy(obj)
        while not self.events.empty():
            self.events.get_nowait()
        yield "SYNCED", {}
        while True:
            yield await self.events.get()

    async def list(self, *_: Any, **__: Any) -> list[Object]:
        self._check()
        return list(self.clients.values())

    async def apply(self, obj: Object, *, manager: str) -> Object:
        self._check()
        self.leases.append(obj)
        return obj

    async def apply_status(self, obj: Object, *, manager: str) -> Object:
        self._check()
        stored = self.clients.get(obj["metadata"]["name"])
        if stored is None:
            raise kube.ApiError(404, "NotFound", "gone")
        self.statuses += 1
        self.put({**stored, "metadata": dict(stored["metadata"]), "status": obj["status"]})
        return copy.deepcopy(self.clients[obj["metadata"]["name"]])

    def _check(self) -> None:
        if self.fault is not None:
            raise self.fault


class Silo:
    """A backend over a World, which knows only one FederatedClient."""

    name = "memory"

    def __init__(self, world: World) -> None:
        self.world = world
        self.trouble: BackendError | None = None
        self.observed = 0
        self.trials = 0
        self.changed: Callable[[str], None] | None = None

    async def observe(self, name: str, client: FederatedClient | None, site: SiteFile) -> ManagedClient:
        await asyncio.sleep(0)
        self.observed += 1
        if self.trouble is not None:
            raise self.trouble
        return self.world.managed(client)

    async def execute(self, plan: ClientPlan) -> None:
        for action in plan.actions:
            self.world.do(action)

    async def count_trials(self) -> int:
        return self.trials

    async def known(self) -> list[str]:
        if self.trouble is not None:
            raise self.trouble
        return [NAME] if self.world.objects else []

    async def watch(self, changed: Callable[[str], None]) -> None:
        self.changed = changed
        await asyncio.Event().wait()


@asynccontextmanager
async def at_work(
    hub: Hub, silo: Silo, tmp_path: Path, tokens: TokenSource | None = None, record: AuditRecord | None = None
) -> AsyncIterator[Agent]:
    approvals = ApprovalQueue(None, Audit(lambda _: None))
    privacy = PrivacyFolder(tmp_path)
    context = AgentContext(hub, silo, silo.world.site, approvals, AgentMetrics("1"), privacy, record)  # type: ignore[arg-type]
    held = HubCredentials(tmp_path / "hub.kubeconfig")
    whole = Agent(context, AgentIdentity("umbel-silo-hospital-a", "me", "1"), tokens or RenewedToken(held))
    task = asyncio.create_task(whole.run())
    try:
        yield whole
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        held.close()


async def until(true: Callable[[], Any]) -> None:
    async with asyncio.timeout(5):
        while not true():  # noqa: ASYNC110 - what is waited for belongs to the code under test
            await asyncio.sleep(0.002)


def said(hub: Hub, type_: str, name: str = NAME) -> str:
    conditions = hub.clients[name].get("status", {}).get("conditions") or []
    return next((str(entry["reason"]) for entry in conditions if entry["type"] == type_), "")


def signed(hub: Hub, world: World) -> None:
    """Signs the certificate, as the hub's operator does."""
    world.fc = copy.deepcopy(hub.clients[NAME])
    world.sign()
    hub.put(world.fc)
