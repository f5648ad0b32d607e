"""An agent's passes over a real backend, with a hub in memory."""

import asyncio
import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

from unit.operator.agent.silo import NAME, World

from umbel.status import reasons
from umbel_operator.agent.backends.base import Backend
from umbel_operator.agent.backends.process.process_client import StartContainer, StartProcess
from umbel_operator.agent.backends.slurm.jobs import SubmitJob
from umbel_operator.agent.decisions.policy import Decision
from umbel_operator.agent.decisions.reconcile import plan_removal, reconcile
from umbel_operator.agent.settings.site import SiteFile
from umbel_operator.agent.values import federatedclient
from umbel_operator.agent.values.plan import Clocks

ENDS: dict[str, Callable[[SiloWithDatabase], None]] = {
    "finished": lambda silo: silo.hub.change(desiredState="Finished"),
    "denied": lambda silo: setattr(silo, "decision", reasons.DENIED),
    "deleted": lambda silo: setattr(silo.hub, "gone", True),
}


class SiloWithDatabase:
    """Outside a cluster no client is started: ``starts`` collects those actions. ``seconds_ahead``: of its clock."""

    def __init__(self, folder: Path, site: SiteFile, backend: Backend) -> None:
        self.hub = World(folder / "ca", site)
        self.hub.now = time.time()
        self.backend = backend
        self.decision = reasons.POLICY_ALLOWS
        self.starts: list[Any] = []
        self.seconds_ahead = 0.0

    @property
    def reason(self) -> str:
        return self.hub.said("Ready")[1] if self.hub.fc["status"] else ""

    async def one_pass(self) -> tuple[object, ...]:
        """Returns the actions."""
        hub = self.hub
        client = None if hub.gone else federatedclient.read(hub.fc)
        managed = await self.backend.observe(NAME, client, hub.site)
        clocks = Clocks(time.time() + self.seconds_ahead, finished_since=0.0)
        plan = reconcile(client, Decision(self.decision), managed, clocks) if client else plan_removal(managed)
        self.starts = [one for one in plan.actions if isinstance(one, StartProcess | StartContainer | SubmitJob)]
        await self.backend.execute(replace(plan, actions=tuple(one for one in plan.actions if one not in self.starts)))
        hub.fc["status"] = plan.status or hub.fc["status"]
        if "certificateRequest" in hub.fc["status"] and "certificate" not in hub.fc["spec"]:
            hub.now = time.time()
            hub.sign()
        return plan.actions

    async def until(self, is_done: Callable[[], object]) -> None:
        async with asyncio.timeout(180):
            await self.one_pass()
            while not is_done():
                await asyncio.sleep(0.1)
                await self.one_pass()
