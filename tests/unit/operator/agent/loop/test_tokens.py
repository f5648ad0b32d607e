"""The whole agent: its token for the hub is renewed, refused or withdrawn."""

import asyncio
import logging
import time
from pathlib import Path
from typing import Any

import pytest
from unit.operator.agent.at_work import Hub, Silo, at_work, said, until
from unit.operator.agent.hub_tokens import token, write
from unit.operator.agent.silo import World, federated_client, site_file

from umbel_operator import kube
from umbel_operator.agent.decisions.joining import Removed
from umbel_operator.agent.loop import worker
from umbel_operator.kube.kubeconfig import kubeconfig


@pytest.fixture(autouse=True)
def fast(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(worker, "SETTLE_SECONDS", 0.0)


@pytest.fixture
def world(tmp_path: Path) -> World:
    return World(tmp_path, site_file(retainState=False))


@pytest.mark.parametrize(("age", "renewed"), [(11, False), (13, True), (30, True)])
async def test_a_token_is_renewed_at_half_of_its_life(world: World, tmp_path: Path, age: float, renewed: bool) -> None:
    hub, silo = Hub(), Silo(world)
    old = token(time.time() - age * 3600)
    write(tmp_path / "hub.kubeconfig", old)
    hub.access = kubeconfig(tmp_path / "hub.kubeconfig")
    async with at_work(hub, silo, tmp_path):
        await until(lambda: hub.leases)
        await asyncio.sleep(0.05)
    assert (kubeconfig(tmp_path / "hub.kubeconfig").token != old) == renewed


async def test_a_refused_token_is_logged_once(
    world: World, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    hub, silo = Hub(), Silo(world)
    hub.fault = kube.ApiError(401, "Unauthorized", "no")
    with caplog.at_level(logging.INFO, logger="umbel.agent"):
        async with at_work(hub, silo, tmp_path):
            await until(lambda: "umbel silo add" in caplog.text)
            await asyncio.sleep(0.05)
    assert caplog.text.count("umbel silo add") == 1


class JoinService:
    """What the hub answers when the agent asks for another token."""

    refused = "asked"
    asks_when_refused = True

    def __init__(self, hub: Hub, *, removed: bool) -> None:
        self._hub = hub
        self._removed = removed
        self.asked = 0
        self.left = False

    async def renew(self, hub: Any, namespace: str) -> None:
        self.asked += 1
        if self._removed:
            raise Removed("the silo was removed from the hub")
        self._hub.fault = None

    async def leave(self) -> None:
        self.left = True


async def test_after_a_refusal_a_silo_that_joined_renews_its_token_at_once(world: World, tmp_path: Path) -> None:
    hub, silo = Hub(), Silo(world)
    hub.fault = kube.ApiError(401, "Unauthorized", "no")
    service = JoinService(hub, removed=False)
    async with at_work(hub, silo, tmp_path, service):
        await until(lambda: hub.leases)
        await asyncio.sleep(0.1)
        assert service.asked == 1


async def test_the_agent_of_a_removed_silo_removes_its_clients_and_ends(world: World, tmp_path: Path) -> None:
    hub, silo = Hub(), Silo(world)
    hub.put(federated_client())
    service = JoinService(hub, removed=True)
    async with at_work(hub, silo, tmp_path, service) as whole:
        await until(lambda: said(hub, "Ready") == "WaitingForCertificate")
        assert world.objects
        whole._renew_now.set()
        await until(lambda: service.left)
        assert not world.objects
