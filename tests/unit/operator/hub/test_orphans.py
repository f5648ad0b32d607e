"""FederatedClients whose job does not exist any more are deleted, and no others."""

import asyncio
from collections.abc import Collection
from typing import Any

import pytest
from unit.operator.api_fake import Api

from umbel_operator.api import names
from umbel_operator.hub.control import orphans
from umbel_operator.hub.silos.client_index import ClientIndex
from umbel_operator.kube import ApiError


class Hub(Api):
    """Two jobs, one of which is gone, with a FederatedClient in each of two silos. The index knows all clients."""

    def __init__(self) -> None:
        super().__init__()
        self.put("FederatedJob", "alive", "default", meta={"uid": "alive-uid"})
        self.client_index = ClientIndex(None, lambda *told: None)  # type: ignore[arg-type]
        for job in ("alive", "gone"):
            for silo in ("a", "b"):
                self.client_index.update("ADDED", self.client(f"{job}-{silo}", f"umbel-silo-{silo}", f"{job}-uid"))

    def client(self, name: str, namespace: str, uid: str) -> Any:
        labels = {names.JOB_UID: uid}
        return self.put("FederatedClient", name, namespace, labels=labels, meta={"uid": f"{name} of {uid}"})

    def sweep(self, living: Collection[str] = ()) -> list[str]:
        asyncio.run(orphans.sweep(self, self.client_index, living))  # type: ignore[arg-type]
        return sorted(self.names("FederatedClient"))


@pytest.fixture
def hub() -> Hub:
    return Hub()


def test_clients_of_a_missing_job_are_deleted(hub: Hub) -> None:
    assert hub.sweep() == ["alive-a", "alive-b"]


def test_clients_of_a_job_that_is_being_deleted_are_kept(hub: Hub) -> None:
    """The job's own deletion removes its clients."""
    hub.put("FederatedJob", "gone", "default", meta={"uid": "gone-uid", "deletionTimestamp": "2027-01-15T08:00:00Z"})
    assert len(hub.sweep()) == 4


def test_a_client_that_a_new_job_has_made_is_kept(hub: Hub) -> None:
    """The watch has not reported the new client yet."""
    hub.client("gone-a", "umbel-silo-a", "alive-uid")
    assert hub.sweep() == ["alive-a", "alive-b", "gone-a"]


def test_if_all_jobs_are_known_the_api_server_is_not_called(hub: Hub) -> None:
    hub.absent.add("FederatedJob")  # to list them would fail
    assert len(hub.sweep(["alive-uid", "gone-uid"])) == 4


def test_an_error_in_one_silo_does_not_stop_the_others(hub: Hub, monkeypatch: pytest.MonkeyPatch) -> None:
    delete = hub.delete

    async def refuses(kind: Any, name: str, namespace: str | None = None, **more: Any) -> bool:
        if namespace == "umbel-silo-a":
            raise ApiError(500, "InternalError", "failed calling webhook")
        return await delete(kind, name, namespace, **more)

    monkeypatch.setattr(hub, "delete", refuses)
    assert hub.sweep() == ["alive-a", "alive-b", "gone-a"]
