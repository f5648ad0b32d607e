"""The silo's policy counts for running clients although the agent that has just started cannot reach the hub."""

import asyncio
import logging
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from unit.operator.agent.at_work import Silo, until
from unit.operator.agent.silo import NAME, UNASKED, World, client, site_file

from umbel_operator.agent.approvals.queue import ApprovalQueue
from umbel_operator.agent.audit.log import Audit
from umbel_operator.agent.loop import without_hub
from umbel_operator.agent.loop.metrics import AgentMetrics
from umbel_operator.agent.loop.worker import AgentContext
from umbel_operator.agent.storage.approvals import FolderStore
from umbel_operator.agent.values.answers import ApprovalAnswer, answers_text
from umbel_operator.agent.values.backend_error import BackendError
from umbel_operator.agent.values.request import request_of, requests_text

MANUAL = {**UNASKED, "approval": "Manual", "images": ["registry.example.org/acme/*"]}


@pytest.fixture(autouse=True)
def fast(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(without_hub, "UNANSWERED_SECONDS", 0.0)
    monkeypatch.setattr(without_hub, "POLL_SECONDS", 0.005)


async def running(tmp_path: Path, **policy: Any) -> tuple[World, FolderStore]:
    """A silo with a running client, whose request is stored as approved. ``policy``: in the site file that the next
    agent reads."""
    world, store = World(tmp_path, site_file(policy=MANUAL)), FolderStore(tmp_path)
    await store.write_requests(requests_text({NAME: request_of(client())}))
    await answer(store, "Approved")
    world.answers = {NAME: ApprovalAnswer(request_of(client()).fingerprint, "Approved", "anna", "")}
    world.settle()
    world.sign()
    world.settle()
    assert world.replicas == 1
    world.site = site_file(policy={**MANUAL, **policy})
    return world, store


async def answer(store: FolderStore, verdict: Any) -> None:
    given = ApprovalAnswer(request_of(client()).fingerprint, verdict, "anna", "2027-01-15T08:00:00Z")
    assert await store.write_answers(answers_text({NAME: given}), (await store.read()).answers)


class Started:
    """What an agent does until its hub answers."""

    def __init__(self, world: World, store: FolderStore | None) -> None:
        approvals = ApprovalQueue(store, Audit(lambda _: None))
        context = AgentContext(None, Silo(world), world.site, approvals, AgentMetrics("1"), None)  # type: ignore[arg-type]
        self.listed = asyncio.Event()
        self._work = (without_hub.apply_policy(context, self.listed), approvals.read_answers(lambda: None))

    async def __aenter__(self) -> Started:
        self._tasks = [asyncio.create_task(work) for work in self._work]
        return self

    async def __aexit__(self, *_: object) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)


async def test_a_client_that_is_denied_stops(tmp_path: Path) -> None:
    world, store = await running(tmp_path)
    async with Started(world, store):
        await asyncio.sleep(0.05)
        assert world.replicas == 1
        await answer(store, "Denied")
        await until(lambda: "Deployment" not in world.kinds())
    assert "PersistentVolumeClaim" in world.kinds()


async def test_a_client_that_the_site_file_does_not_allow_any_more_stops(tmp_path: Path) -> None:
    world, store = await running(tmp_path, images=["registry.example.org/other/*"])
    async with Started(world, store):
        await until(lambda: "Deployment" not in world.kinds())


async def test_a_client_that_cannot_be_observed_protects_no_other(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    world, store = await running(tmp_path, images=["registry.example.org/other/*"])
    requests = {name: replace(request_of(client()), name=name) for name in ("broken", NAME)}
    await store.write_requests(requests_text(requests))
    observe = Silo.observe

    async def known(_: Silo) -> list[str]:
        return list(requests)

    async def observe_others(silo: Silo, name: str, *rest: Any) -> Any:
        if name == "broken":
            raise BackendError("Broken", "its folder cannot be read", temporary=False)
        return await observe(silo, name, *rest)

    monkeypatch.setattr(Silo, "known", known)
    monkeypatch.setattr(Silo, "observe", observe_others)
    async with Started(world, store):
        await until(lambda: "Deployment" not in world.kinds())


async def test_the_workers_decide_as_soon_as_the_hub_answers(tmp_path: Path) -> None:
    world, store = await running(tmp_path, images=["registry.example.org/other/*"])
    started = Started(world, store)
    started.listed.set()
    async with started:
        await asyncio.sleep(0.05)
        assert world.replicas == 1


async def test_a_client_without_a_stored_request_is_named_once(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    world, _ = await running(tmp_path)
    with caplog.at_level(logging.WARNING):
        async with Started(world, None):
            await asyncio.sleep(0.05)
    assert world.replicas == 1
    assert [record.__dict__["fields"] for record in caplog.records] == [{"client": NAME}]
