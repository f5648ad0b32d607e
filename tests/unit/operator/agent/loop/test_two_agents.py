"""Two agents of one silo: the one that was started last works, and the other waits."""

import copy
from pathlib import Path
from typing import Any

import pytest
from unit.operator.agent.at_work import Hub, Silo, at_work, until
from unit.operator.agent.silo import World, site_file
from unit.operator.api_fake import Clock

from umbel_operator import kube
from umbel_operator.agent.loop import heartbeat

Object = dict[str, Any]


class Leased(Hub):
    """Keeps the Lease, as the API server does."""

    lease: Object | None = None

    async def apply(self, obj: Object, *, manager: str) -> Object:
        self._check()
        before = (self.lease or {"metadata": {}})["metadata"].get("resourceVersion")
        if obj["metadata"].get("resourceVersion", before) != before:
            raise kube.ApiError(409, "Conflict", "the object has been modified")
        self.version += 1
        self.lease = copy.deepcopy(obj)
        self.lease["metadata"]["resourceVersion"] = str(self.version)
        return copy.deepcopy(self.lease)

    async def patch(self, kind: kube.Kind, name: str, namespace: str, body: Object) -> Object | None:
        self._check()
        assert (kind, name, body) == (kube.LEASE, "umbel-agent", {})
        return copy.deepcopy(self.lease)


@pytest.fixture
def fast(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(heartbeat, "BEAT_SECONDS", 0.01)


@pytest.fixture
def world(tmp_path: Path) -> World:
    return World(tmp_path, site_file(retainState=False))


@pytest.mark.usefixtures("fast")
async def test_an_agent_ends_when_another_one_has_taken_over(world: World, tmp_path: Path) -> None:
    hub = Leased()
    async with at_work(hub, Silo(world), tmp_path) as whole:
        await until(lambda: hub.lease)
        assert hub.lease is not None
        await hub.apply({**hub.lease, "metadata": {}, "spec": {"holderIdentity": "other-1"}}, manager="")
        await until(lambda: whole.successor == "other-1")
        await until(lambda: all(task.done() for task in whole._tasks))
    assert hub.lease["spec"]["holderIdentity"] == "other-1"


@pytest.mark.usefixtures("fast")
async def test_a_lease_that_somebody_has_edited_or_deleted_stays_with_its_agent(world: World, tmp_path: Path) -> None:
    hub = Leased()
    async with at_work(hub, Silo(world), tmp_path) as whole:
        await until(lambda: hub.lease)
        assert hub.lease is not None
        await hub.apply({**hub.lease, "metadata": {"labels": {"mine": "yes"}}}, manager="")
        await until(lambda: hub.lease and "mine" not in hub.lease["metadata"]["labels"])
        hub.lease = None
        await until(lambda: hub.lease)
        assert not whole.successor
        assert whole.healthy()


async def test_the_other_agent_goes_on_when_the_lease_was_not_renewed_for_some_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    clock, hub, start = Clock(), Leased(), 1000.0
    monkeypatch.setattr(heartbeat, "asyncio", clock)
    monkeypatch.setattr(heartbeat, "time", clock)

    def renew() -> None:
        """The other agent renews its Lease for a minute. Then the hub is away for another."""
        renewed = min(clock.now, start + 60.0)
        hub.lease = {"spec": {"holderIdentity": "other-1", "renewTime": str(renewed)}}
        away = start + 60.0 < clock.now < start + 120.0
        hub.fault = kube.ApiError(0, "Unreachable", "no answer") if away else None

    clock.meanwhile = renew
    await heartbeat.wait_until_free(hub, "umbel-silo-hospital-a")  # type: ignore[arg-type]
    assert clock.now >= start + 120.0 + heartbeat.LEASE_SECONDS
