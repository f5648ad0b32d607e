"""A silo with manual approval: the real agent, commands and state directory. Its hub is in memory and signs no
certificates, so no client process starts."""

import asyncio
import json
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from click.testing import CliRunner
from unit.operator.agent.at_work import Hub, said, until
from unit.operator.agent.silo import federated_client

from umbel.privacy.terms import JobTerms
from umbel_operator.agent.approvals.queue import ApprovalQueue
from umbel_operator.agent.audit.log import Audit
from umbel_operator.agent.backends.selection import open_backend
from umbel_operator.agent.join.credentials import HubCredentials, RenewedToken
from umbel_operator.agent.loop.agent import Agent, AgentIdentity
from umbel_operator.agent.loop.metrics import AgentMetrics
from umbel_operator.agent.loop.worker import AgentContext
from umbel_operator.agent.settings.site import load
from umbel_operator.agent.storage.audit_record import AuditRecord
from umbel_operator.agent.values.request import ApprovalRequest, read_requests
from umbel_operator.cli.agent.agent import agent


class AskingSilo:
    """A job called "a" has the FederatedClient "a-x" and the uid "uid-a"."""

    def __init__(self, folder: Path, **dataset: Any) -> None:
        self.hub, self.state, self.file = Hub(), folder / "state", folder / "site.yaml"
        self.log: list[str] = []
        site = {"silo": "hospital-a", "policy": {"images": ["*"]}, "process": {"python": "/bin/sh"}}
        self.file.write_text(json.dumps({**site, "datasets": {"named": dataset}}))

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Runs a new agent, which knows only what is on disk."""
        site, held = load(self.file), HubCredentials(self.state / "hub.kubeconfig")
        opening = open_backend("process", site, kubeconfig=None, namespace="", hub_secret="", state_dir=self.state)
        async with opening as place:
            record = AuditRecord(place.storage.record)
            queue, metrics = ApprovalQueue(place.storage.approvals, Audit(self.log.append), record), AgentMetrics("1")
            context = AgentContext(self.hub, place.backend, site, queue, metrics, place.storage.privacy, record)  # type: ignore[arg-type]
            loop, threads = asyncio.get_running_loop(), ThreadPoolExecutor()
            loop.set_default_executor(threads)
            task = asyncio.create_task(Agent(context, AgentIdentity("silo", "me", "1"), RenewedToken(held)).run())
            try:
                yield
            finally:
                task.cancel()
                await asyncio.gather(task, return_exceptions=True)
                # Cancelling does not stop a write that runs in a thread. A real agent waits for it at its exit.
                loop.set_default_executor(ThreadPoolExecutor())
                await asyncio.to_thread(threads.shutdown)
                held.close()

    async def command(self, *words: str) -> str:
        where = [f"--site={self.file}", "--backend=process", f"--state-dir={self.state}"]
        return (await asyncio.to_thread(CliRunner().invoke, agent, [*words, *where], catch_exceptions=False)).output

    def submit(self, job: str, terms: JobTerms | None = None, *, uid: str = "", **spec: Any) -> None:
        named = {"name": job, "namespace": spec.pop("namespace", "default"), "uid": uid or f"uid-{job}"}
        obj = federated_client(job=named, terms=terms and terms.text, **spec)
        obj["metadata"]["name"] = f"{job}-x"
        self.hub.put(obj)

    def change(self, job: str, **spec: Any) -> None:
        obj = self.hub.clients[f"{job}-x"]
        metadata = {**obj["metadata"], "generation": obj["metadata"]["generation"] + 1}
        self.hub.put({**obj, "metadata": metadata, "spec": {**obj["spec"], **spec}})

    async def decided(self, *jobs: str) -> list[str]:
        """Has the agent reconcile the jobs once more, and returns the reasons of their conditions Accepted."""
        for job in jobs:
            self.change(job)
        objects = lambda: [self.hub.clients[f"{job}-x"] for job in jobs]  # noqa: E731
        await until(
            lambda: all(it["status"].get("observedGeneration") == it["metadata"]["generation"] for it in objects())
        )
        return [said(self.hub, "Accepted", f"{job}-x") for job in jobs]

    async def reaches(self, job: str, reason: str) -> None:
        await until(lambda: said(self.hub, "Accepted", f"{job}-x") == reason)

    async def asks_about(self, *jobs: str) -> None:
        await until(lambda: {f"{job}-x" for job in jobs} <= self.requests().keys())

    def requests(self) -> dict[str, ApprovalRequest]:
        path = self.state / "approvals/requests.json"
        return read_requests(path.read_text() if path.exists() else "")

    def events(self, job: str) -> list[str]:
        parts = sorted(self.state.glob("audit/*.jsonl"))
        entries = [json.loads(line) for part in parts for line in part.read_text().splitlines()]
        return [entry["audit"] for entry in entries if entry.get("name") == f"{job}-x"]
