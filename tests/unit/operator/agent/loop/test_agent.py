"""The whole agent: the life of its clients, and its errors."""

import asyncio
import copy
import json
import logging
import time
from pathlib import Path
from typing import Any

import pytest
from unit.operator.agent.at_work import Hub, Silo, at_work, said, signed, until
from unit.operator.agent.silo import NAME, RUNNING, UNASKED, World, federated_client, pod, site_file

from umbel_operator import kube
from umbel_operator.agent.loop import agent as agent_module
from umbel_operator.agent.loop import worker
from umbel_operator.agent.loop.metrics import STATES, client_state
from umbel_operator.agent.values.backend_error import BackendError
from umbel_operator.service import logs

Object = dict[str, Any]


@pytest.fixture(autouse=True)
def fast(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(worker, "SETTLE_SECONDS", 0.0)


@pytest.fixture
def world(tmp_path: Path) -> World:
    return World(tmp_path, site_file(retainState=False))


async def test_a_trial_takes_the_turn_of_a_client(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(worker, "TRIAL_SECONDS", 0.01)
    world = World(tmp_path, site_file(policy={"images": ["*"], "maxClients": 1, **UNASKED}))
    world.now = time.time()
    hub, silo = Hub(), Silo(world)
    silo.trials = 1
    hub.put(federated_client())
    async with at_work(hub, silo, tmp_path):
        await until(lambda: said(hub, "Ready") == "WaitingForCertificate")
        signed(hub, world)
        await until(lambda: said(hub, "Ready") == "WaitingForTurn")
        silo.trials = 0
        await until(lambda: said(hub, "Ready") == "Pending")


async def test_the_whole_life_of_a_client(world: World, tmp_path: Path) -> None:
    world.now = time.time()
    hub, silo = Hub(), Silo(world)
    hub.put(federated_client())
    async with at_work(hub, silo, tmp_path) as whole:
        await until(lambda: said(hub, "Ready") == "WaitingForCertificate")
        signed(hub, world)
        await until(lambda: said(hub, "Ready") == "Pending")
        world.pods = [pod(state=RUNNING)]
        assert silo.changed is not None
        silo.changed(NAME)
        await until(lambda: said(hub, "Ready") == "Running")
        whole.count()
        assert b'fl_agent_clients{state="Running"} 1.0' in whole._context.metrics.text()
        assert NAME.encode() not in whole._context.metrics.text()
        world.pods = []
        hub.remove(NAME)
        await until(lambda: not world.objects and not whole._workers)
        assert whole.healthy()
    assert hub.leases[0]["metadata"]["name"] == "umbel-agent"
    assert json.loads(hub.leases[0]["metadata"]["annotations"]["umbel.dev/agent"])["datasets"] == ["chest-ct", "named"]


class Overtaken(Hub):
    """The watch reports an edit after the answer to one of the agent's writes, which is newer and contains the edit."""

    edited = False

    async def apply_status(self, obj: Object, *, manager: str) -> Object:
        if not self.edited:
            self.clients[obj["metadata"]["name"]]["metadata"]["generation"] += 1
            self.edited = True
        return await super().apply_status(obj, manager=manager)


async def test_an_edit_that_arrives_with_the_answer_to_a_write_is_noticed(world: World, tmp_path: Path) -> None:
    world.now = time.time()
    hub, silo = Overtaken(), Silo(world)
    hub.put(federated_client())
    async with at_work(hub, silo, tmp_path):
        await until(lambda: hub.clients[NAME].get("status", {}).get("observedGeneration") == 2)
    assert hub.clients[NAME]["metadata"]["generation"] == 2


async def test_what_a_restored_hub_lists_counts_although_its_versions_are_lower(world: World, tmp_path: Path) -> None:
    hub, silo = Hub(), Silo(world)
    hub.version = 1000
    hub.put(federated_client())
    async with at_work(hub, silo, tmp_path):
        await until(lambda: said(hub, "Ready") == "WaitingForCertificate")
        edited = copy.deepcopy(hub.clients[NAME])
        edited["spec"]["desiredState"] = "Suspended"
        edited["metadata"]["resourceVersion"] = "7"
        edited["metadata"]["generation"] = 2
        hub.clients[NAME] = edited
        hub.events.put_nowait(("LISTED", copy.deepcopy(edited)))
        await until(lambda: said(hub, "Ready") == "Suspended")


async def test_an_idle_agent_neither_reads_nor_writes(world: World, tmp_path: Path) -> None:
    hub, silo = Hub(), Silo(world)
    hub.put(federated_client())
    async with at_work(hub, silo, tmp_path):
        await until(lambda: said(hub, "Ready") == "WaitingForCertificate")
        await asyncio.sleep(0.1)
        looked, wrote = silo.observed, hub.statuses
        hub.put(copy.deepcopy(hub.clients[NAME]))
        await until(lambda: silo.observed == looked + 1)
        await asyncio.sleep(0.1)
        assert (silo.observed, hub.statuses) == (looked + 1, wrote)
        assert wrote == 1


async def test_the_next_agent_takes_over_and_writes_nothing(world: World, tmp_path: Path) -> None:
    world.now = time.time()
    hub, silo = Hub(), Silo(world)
    hub.put(federated_client())
    async with at_work(hub, silo, tmp_path):
        await until(lambda: said(hub, "Ready") == "WaitingForCertificate")
        signed(hub, world)
        await until(lambda: said(hub, "Ready") == "Pending")
    before, wrote = copy.deepcopy(world.objects), hub.statuses
    async with at_work(hub, silo, tmp_path):
        looked = silo.observed
        await until(lambda: silo.observed > looked)
        await asyncio.sleep(0.05)
    assert world.objects == before
    assert hub.statuses == wrote


async def test_clients_that_lost_their_federatedclient_while_no_agent_ran_are_removed(
    world: World, tmp_path: Path
) -> None:
    world.settle()
    assert world.objects
    hub, silo = Hub(), Silo(world)
    async with at_work(hub, silo, tmp_path) as whole:
        await until(lambda: not world.objects and not whole._workers)


async def test_nothing_is_removed_on_an_error(world: World, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(agent_module, "SWEEP_SECONDS", 0.01)
    hub, silo = Hub(), Silo(world)
    hub.put(federated_client())
    async with at_work(hub, silo, tmp_path):
        await until(lambda: said(hub, "Ready") == "WaitingForCertificate")
        hub.clients.clear()
        hub.fault = kube.ApiError(503, "ServiceUnavailable", "no")
        await asyncio.sleep(0.1)
        assert world.objects
        hub.fault = None
        await until(lambda: not world.objects)


async def test_an_error_of_the_silo_is_reported_until_it_recovers(
    world: World, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO)
    hub, silo = Hub(), Silo(world)
    words = "the silo's cluster is not responding to the agent"
    silo.trouble = BackendError("SiloUnreachable", words, temporary=True, patience=0.0)
    hub.put(federated_client())
    async with at_work(hub, silo, tmp_path):
        await until(lambda: said(hub, "Ready") == "SiloUnreachable")
        silo.trouble = None
        await until(lambda: said(hub, "Ready") == "WaitingForCertificate")
    assert any(words in logs.JsonLines().format(record) for record in caplog.records), "its own log says why"


async def test_a_short_error_is_not_reported(world: World, tmp_path: Path) -> None:
    hub, silo = Hub(), Silo(world)
    silo.trouble = BackendError("SiloUnreachable", "no answer", temporary=True)
    hub.put(federated_client())
    async with at_work(hub, silo, tmp_path):
        await until(lambda: silo.observed)
        await asyncio.sleep(0.05)
        assert hub.statuses == 0


async def test_an_unreadable_client_is_reported_and_stopped(world: World, tmp_path: Path) -> None:
    """Otherwise a hub could make a client unreadable to have it run for ever, because policy and time limit need its
    fields."""
    hub, silo = Hub(), Silo(world)
    world.settle()
    world.sign()
    world.settle()
    assert world.replicas == 1
    strange = copy.deepcopy(world.fc)
    strange["spec"]["job"]["uid"] = "../../../x"
    hub.put(strange)
    async with at_work(hub, silo, tmp_path):
        await until(lambda: said(hub, "Accepted") == "InvalidSpec")
        assert world.kinds() == ["PersistentVolumeClaim"], "its state stays"
        hub.put(copy.deepcopy(world.fc))
        await until(lambda: said(hub, "Accepted") == "PolicyAllows" and "Secret" in world.kinds())


@pytest.mark.parametrize("name", ["a.b", "a" * 64, "a,b=c", "../../x"])
async def test_nothing_is_looked_up_under_an_invalid_name(world: World, tmp_path: Path, name: str) -> None:
    hub, silo = Hub(), Silo(world)
    strange = federated_client()
    strange["metadata"]["name"] = name
    hub.put(strange)
    async with at_work(hub, silo, tmp_path) as whole:
        await until(lambda: said(hub, "Accepted", name) == "InvalidSpec")
        hub.remove(name)
        await until(lambda: not whole._workers)
        assert silo.observed == 0


def test_every_state_is_declared() -> None:
    for ready in ("True", "False", "Unknown", ""):
        for reason in ("", "Pending", "Suspended", "Finished", "OOMKilled"):
            for accepted in ("True", "False", ""):
                assert client_state(ready, reason, accepted) in STATES


def test_a_log_line_is_json_with_known_fields_only() -> None:
    record = logging.LogRecord("umbel.agent", logging.INFO, "", 0, "applied", None, None)
    record.fields = {"kind": "Secret"}
    line = json.loads(logs.JsonLines().format(record))
    assert line["event"] == "applied"
    assert line["kind"] == "Secret"
    with pytest.raises(ValueError, match="no field of the log: token"):
        logs.info("x", token="secret")
