"""What a killed trial leaves in a real state directory. The hub is a stand-in, and Slurm's queue is empty."""

import asyncio
import contextlib
import fcntl
from collections.abc import Iterator
from pathlib import Path

import pytest
from unit.operator.agent.at_work import Hub
from unit.operator.agent.snapshots.querying import ENDLESS
from unit.operator.agent.snapshots.snapshot_places import queries, silo_in

from umbel_operator.agent.approvals.queue import ApprovalQueue
from umbel_operator.agent.audit.log import Audit
from umbel_operator.agent.join.credentials import HubCredentials, RenewedToken
from umbel_operator.agent.loop.agent import Agent, AgentIdentity
from umbel_operator.agent.loop.metrics import AgentMetrics
from umbel_operator.agent.loop.worker import AgentContext
from umbel_operator.agent.snapshots import on_disk
from umbel_operator.agent.storage.privacy import PrivacyFolder
from umbel_operator.agent.values.snapshot_state import request_for


@contextlib.contextmanager
def trial_lock(folder: Path) -> Iterator[None]:
    """Afterwards the file is still there, as after `kill -9`."""
    folder.mkdir(parents=True)
    with folder.with_suffix(".lock").open("x") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


@pytest.mark.parametrize("place", ["process", "slurm"])
async def test_the_agent_removes_the_snapshot_of_a_killed_trial_and_ends_its_query(tmp_path: Path, place: str) -> None:
    silo = silo_in(tmp_path, ENDLESS, place)
    site = silo.hub.site
    approvals = ApprovalQueue(None, Audit(lambda _: None))
    context = AgentContext(Hub(), silo.backend, site, approvals, AgentMetrics("1"), PrivacyFolder(tmp_path), None)
    folder = tmp_path / "trials" / "trial-1"
    with contextlib.ExitStack() as stack:
        credentials = stack.enter_context(contextlib.closing(HubCredentials(tmp_path / "hub.kubeconfig")))
        stack.callback(on_disk.remove_snapshot, folder)
        with trial_lock(folder):
            on_disk.start_snapshot(folder, "named", request_for(site.datasets["named"]))
            await silo.backend.remove_abandoned_snapshots()
            assert on_disk.observe_snapshot(folder).is_running

        agent = Agent(context, AgentIdentity("umbel-silo-hospital-a", "me", "1"), RenewedToken(credentials))
        running = asyncio.create_task(agent.run())
        try:
            async with asyncio.timeout(180):
                while (folder / "snapshot").exists() or queries():  # noqa: ASYNC110
                    await asyncio.sleep(0.1)
        finally:
            running.cancel()
            await asyncio.gather(running, return_exceptions=True)
