"""What `umbel hub restore` refuses, deletes and leaves out. tests/api restores a hub on a real API server."""

from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
from unit.operator.api_fake import Api

from umbel.errors import CliError
from umbel_operator.api.conditions import timestamp
from umbel_operator.cli import hub_ca as ca_commands
from umbel_operator.hub.backups import content, restore
from umbel_operator.hub.backups.content import HubBackup
from umbel_operator.hub.ca import hub_ca, rotation
from umbel_operator.hub.settings import HubSettings
from umbel_operator.kube import ApiError, Object
from umbel_operator.service.health import HEARTBEAT

from .backups import CA, backup, invitation, new_ca, new_key, silo
from .rebuilt_hub import WAITING, RebuiltHub
from .world import federated_job

COMPLETE = {"type": "Complete", "status": "True", "reason": "Done", "lastTransitionTime": "2027-01-01T00:00:00Z"}
FINISHED = {"originalUid": "old", "conditions": [COMPLETE], "round": {"number": 3}, "defaults": "0.11"}
CLIENT = {
    "apiVersion": "umbel.dev/v1alpha1",
    "kind": "FederatedClient",
    "metadata": {"name": "saved", "namespace": "umbel-silo-a"},
    "spec": {"silo": "a", "job": {"uid": "old"}},
}


def with_job(status: Object = FINISHED, **spec: Any) -> HubBackup:
    job = {**federated_job(**spec), "metadata": {"name": "digits", "namespace": "default"}, "status": status}
    return backup(jobs=[job], clients=[CLIENT])


@pytest.mark.parametrize("runs", [False, True])
async def test_an_operator_that_has_just_stopped_is_waited_for(monkeypatch: pytest.MonkeyPatch, runs: bool) -> None:
    api: Any = Api()
    api.now = api.clock.time
    monkeypatch.setattr(restore, "asyncio", api.clock)

    def beat() -> None:
        api.put("Lease", HEARTBEAT, "hub", spec={"renewTime": timestamp(api.now())})

    beat()
    if runs:
        api.clock.meanwhile = beat
    assert ("the operator is running" in await restore._operator_fault(api, "hub", wait=True)) == runs


@pytest.mark.parametrize(("renews_for", "is_refused"), [(10, False), (100, True)])
async def test_an_operator_that_was_scaled_to_zero_gets_its_grace_period(
    monkeypatch: pytest.MonkeyPatch, renews_for: int, is_refused: bool
) -> None:
    api: Any = Api()
    api.now = api.clock.time
    monkeypatch.setattr(restore, "asyncio", api.clock)
    api.put("Deployment", "umbel-operator", "hub", spec={"replicas": 0})
    stops_at = api.now() + renews_for
    api.clock.meanwhile = lambda: api.put(
        "Lease", HEARTBEAT, "hub", spec={"renewTime": timestamp(min(api.now(), stops_at))}
    )
    api.clock.meanwhile()
    assert bool(await restore._operator_fault(api, "hub", wait=True)) == is_refused


async def test_a_namespace_without_a_hub_does_not_get_the_ca() -> None:
    hub: Any = RebuiltHub()
    with pytest.raises(CliError, match="namespace default has no hub"):
        await restore.restore(hub, with_job(), "default", (), [])
    assert not hub.calls


async def test_the_ca_alone_is_restored_only_where_the_chart_is_installed() -> None:
    api: Any = Api()
    api.create = AsyncMock()
    api.put("ServiceAccount", "umbel-operator", "hub")
    keys = rotation.new_keys()
    with pytest.raises(CliError, match="namespace default has no hub"):
        await ca_commands._restore(api, "default", keys, replace=True)
    api.create.assert_not_called()
    await ca_commands._restore(api, "hub", keys, replace=False)
    assert api.create.call_args.args[0]["metadata"]["namespace"] == "hub"


async def test_after_an_interruption_nothing_starts_until_the_restore_is_repeated(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    hub: Any = RebuiltHub()
    with monkeypatch.context() as patch:
        patch.setattr(hub, "apply_status", Mock(side_effect=ApiError(503, "Unavailable", "")))
        with pytest.raises(ApiError):
            await hub.restore(with_job())
    with pytest.raises(ValueError, match="run `umbel hub restore` again"):
        await hub_ca.load_or_create(hub, HubSettings(namespace="hub"))
    with pytest.raises(CliError, match="run `umbel hub restore` again"):
        await content.take(hub, "hub")
    await hub.restore(with_job())
    assert hub.one("FederatedJob", "digits")["status"] == FINISHED
    await hub_ca.load_or_create(hub, HubSettings(namespace="hub"))


async def test_a_job_without_a_round_needs_the_volume_that_it_continues() -> None:
    api: Any = Api()
    api.put("Namespace", "default")
    job = {**federated_job(), "status": {"continues": {"name": "earlier", "uid": "77777777"}}}
    assert "earlier-model-77777777, which it continues, is missing" in await restore._job_fault(
        api, job, hub_has_members=False
    )
    api.put("PersistentVolumeClaim", "earlier-model-77777777", "default")
    assert await restore._job_fault(api, job, hub_has_members=False) == ""


async def test_a_recreated_job_becomes_the_saved_one_and_loses_only_its_own_objects() -> None:
    hub = RebuiltHub(rounds={"total": 9, "updates": 3, "quorum": 3})
    for _ in range(2):
        await hub.restore(with_job(suspend=True))
    job = hub.one("FederatedJob", "digits")
    assert (job["metadata"]["uid"], job["status"]) == ("new", FINISHED)
    assert (job["spec"]["rounds"]["total"], job["spec"]["suspend"]) == (9, True)
    assert hub.names("PersistentVolumeClaim") == ["digits-model-old", "digits-model-other"]
    assert hub.names("StatefulSet") == ["old", "other"]
    assert hub.one("Secret", "umbel-ca")["data"] == CA["data"]
    assert hub.one("Secret", "umbel-join")["data"] == invitation("a")["data"]


async def test_a_job_of_0_10_is_the_same_job_without_the_defaults_that_its_crd_had_added() -> None:
    hub = RebuiltHub()
    await hub.restore(with_job({**FINISHED, "defaults": "0.5"}, seed=0, preflight=False))
    assert hub.one("FederatedJob", "digits")["status"]["defaults"] == "0.5"


async def test_a_volume_with_the_rounds_of_a_continued_job_is_not_deleted() -> None:
    hub = RebuiltHub({**WAITING, "round": {"number": 2}, "continues": {"name": "earlier", "uid": "7"}})
    await hub.restore(with_job())
    assert "digits-model-new" in hub.names("PersistentVolumeClaim")


async def test_a_deletion_that_waits_for_the_stopped_operator_is_completed() -> None:
    deleting = {"deletionTimestamp": "2027-01-05T00:00:00Z", "finalizers": ["umbel.dev/federatedjob"]}
    hub = RebuiltHub(meta=deleting, seed=5)
    await hub.restore(with_job())
    job = hub.one("FederatedJob", "digits")
    assert "deletionTimestamp" not in job["metadata"]
    assert job["status"] == FINISHED
    await RebuiltHub(meta={**deleting, "finalizers": ["example.org/other"]}).refuses(with_job(), "still being deleted")


@pytest.mark.parametrize("status", [{"round": {"number": 1}}, {"conditions": [COMPLETE]}, {"originalUid": "other"}])
async def test_a_job_that_may_have_trained_is_not_replaced(status: Object) -> None:
    await RebuiltHub(status).refuses(with_job(), "may have trained")


async def test_another_job_of_the_same_name_is_not_replaced() -> None:
    await RebuiltHub(seed=5).refuses(with_job(), "a different spec.seed")


@pytest.mark.parametrize(
    "evidence",
    [
        invitation("a", "second", new_key()),
        silo("a", status={"lastHeartbeatTime": "2027-01-05T00:00:00Z"}),
        {
            "kind": "Lease",
            "metadata": {"name": "umbel-agent", "namespace": "umbel-silo-a"},
            "spec": {"renewTime": "2027-01-05T00:00:00Z"},
        },
    ],
    ids=lambda obj: obj["kind"],
)
async def test_a_hub_that_a_silo_has_joined_keeps_its_ca_and_its_jobs(evidence: Object) -> None:
    hub = RebuiltHub()
    hub.add(evidence)
    await hub.refuses(backup(), "silos have joined this hub")
    hub.add(CA)
    await hub.refuses(with_job(), "may have trained")


async def test_the_backup_of_another_federation_changes_nothing() -> None:
    hub = RebuiltHub()
    await hub.refuses(backup(silos=[silo("z")], invitations={}), "none of this hub's Silos")
    hub.put("ConfigMap", "umbel-join", "hub", data={"trustDomain": "example.org"})
    await hub.refuses(backup(), "set trustDomain")


async def test_a_suspended_silo_stays_suspended() -> None:
    hub = RebuiltHub()
    await hub.restore(backup(silos=[silo("a", spec={"suspend": True})]))
    assert hub.one("Silo", "a")["spec"] == {"suspend": True}


@pytest.mark.parametrize(
    ("later", "evidence"),
    [
        (backup(2, invitations={"a": invitation("a", "second", key="")}), "later.json has a newer invitation"),
        (backup(2, "restored", invitations={"a": invitation("a", "second")}), "later.json has a newer invitation"),
        (backup(2, silos=[], invitations={}), "later.json no longer has the silo"),
    ],
)
async def test_a_key_that_a_later_backup_shows_as_revoked_is_left_out(later: HubBackup, evidence: str) -> None:
    hub = RebuiltHub()
    assert (await hub.restore(with_job(), later)).revoked == {"a": evidence}
    assert (hub.names("Secret"), hub.names("FederatedClient")) == (["umbel-ca"], [])


async def test_a_newer_invitation_of_the_hub_stays() -> None:
    hub = RebuiltHub()
    newer = hub.add(invitation("a", "second", key=""))
    assert (await hub.restore(with_job())).revoked == {"a": "this hub has a newer invitation"}
    assert (hub.one("Secret", "umbel-join"), hub.names("FederatedClient")) == (newer, [])


async def test_later_backups_with_the_same_keys_or_of_other_hubs_revoke_nothing() -> None:
    hub = RebuiltHub()
    foreign = backup(3, "foreign", authority=new_ca(), invitations={"a": invitation("a", "theirs")})
    assert not (await hub.restore(with_job(), backup(2), foreign, backup(4, "empty", silos=[]))).revoked
    assert hub.names("FederatedClient") == ["saved"]


async def test_a_ca_that_was_replaced_later_is_not_restored() -> None:
    await RebuiltHub().refuses(backup(), "restore later.json instead", backup(2, authority=new_ca()))
