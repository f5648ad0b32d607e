"""Objects of others are left alone although they have names that a job needs."""

from typing import Any

import pytest
from unit.operator.hub.world import UID, World, started

from umbel_operator.api import names
from umbel_operator.api.conditions import timestamp
from umbel_operator.hub.observed import Occupant, WriteFailure
from umbel_operator.hub.planning.ownership import belongs, occupant
from umbel_operator.hub.planning.plan import Apply, Delete, Orphan

JOB = {"name": "digits", "namespace": "default", "uid": UID}
HUBS = {names.MANAGED_BY: "umbel", names.JOB: "digits", names.JOB_NAMESPACE: "default"}
EARLIER = {**HUBS, names.JOB_UID: "earlier"}
VOLUME = names.model_volume("digits", UID)
SERVICE = ("Service", "default", "digits-server")
STATEFUL_SET = ("StatefulSet", "default", "digits-server")


def found(labels: dict[str, str], kind: str = "Service", **meta: Any) -> dict[str, Any]:
    return {"kind": kind, "metadata": {"name": "digits-server", "uid": "it", "labels": labels, **meta}}


@pytest.mark.parametrize(
    ("live", "whose"),
    [
        (found({}), "Foreign"),
        (found({names.MANAGED_BY: "Helm", "app": "digits-server"}), "Foreign"),
        (found({}, ownerReferences=[{"uid": "a deployment"}]), "Foreign"),
        (found({**EARLIER, names.JOB: "another"}), "Foreign"),
        (found(EARLIER, "PersistentVolumeClaim"), "Foreign"),
        (found({}, ownerReferences=[{"uid": UID}]), "Job"),
        (found(EARLIER, ownerReferences=[{"uid": "earlier"}]), "Garbage"),
        (found(EARLIER, deletionTimestamp="2027-01-15T08:00:00Z"), "Terminating"),
        (found(EARLIER), "Job"),
        (found({}, "PersistentVolumeClaim") | {"metadata": {"name": VOLUME, "uid": "it"}}, "Job"),
        (
            found({}, "PersistentVolumeClaim") | {"metadata": {"name": VOLUME, "uid": "it", "labels": EARLIER}},
            "Foreign",
        ),
    ],
)
def test_the_owner_of_an_object(live: dict[str, Any], whose: str) -> None:
    assert not belongs(live, UID)
    assert occupant(live, {"metadata": JOB}).owner == whose


def test_a_job_whose_names_are_taken_fails_and_writes_nothing() -> None:
    world = World()
    world.occupants = {
        SERVICE: Occupant("Foreign", "it"),
        ("Secret", "default", "digits-server-tls"): Occupant("Foreign", "it"),
    }
    world.settle()
    assert world.said("Failed") == ("True", "NameTaken")
    assert "Secret digits-server-tls, Service digits-server" in world.condition("Failed")["message"]
    assert world.objects == {}
    assert world.clients == {}


def test_a_running_job_continues_and_reports_a_taken_name() -> None:
    """Somebody has replaced the job's Service by another object."""
    world = started()
    del world.objects[SERVICE]
    world.occupants = {SERVICE: Occupant("Foreign", "it")}
    world.settle()
    assert not world.has("Failed")
    assert world.said("Reconciled") == ("False", "NameTaken")
    assert SERVICE not in world.objects
    assert world.replicas == 1


def test_a_deleted_model_volume_is_reported_and_so_are_lost_rounds() -> None:
    world = started()
    world.serve(rounds=2)
    world.settle()
    world.objects["PersistentVolumeClaim", "default", VOLUME]["metadata"]["deletionTimestamp"] = "2027-01-15T08:00:00Z"
    world.settle()
    assert world.said("Reconciled") == ("False", "VolumeDeleted")
    del world.objects["PersistentVolumeClaim", "default", VOLUME]
    world.serve(rounds=1, epoch=1)
    world.settle()
    assert not world.has("Reconciled")
    (lost,) = [event for event in world.events if event.reason == "ProgressLost"]
    assert lost.message.startswith("2 rounds had been committed, and the server has 1")


def test_a_job_waits_until_objects_of_an_earlier_job_are_gone() -> None:
    world = World()
    world.occupants = {SERVICE: Occupant("Terminating", "it")}
    plan = world.plan()
    written = {action.obj["kind"] for action in plan.actions if isinstance(action, Apply)}
    assert "ConfigMap" in written
    assert not written & {"StatefulSet"}
    assert plan.again <= 2
    world.occupants = {}
    world.settle()
    assert world.replicas == 1


def test_objects_that_the_garbage_collector_leaves_are_orphaned_after_a_while() -> None:
    world = World()
    world.occupants = {SERVICE: Occupant("Garbage", "it")}
    world.obj["metadata"]["creationTimestamp"] = timestamp(world.now - 1)
    assert Orphan(*SERVICE, "it") not in world.plan().actions
    assert world.plan().again <= 2
    world.now += 60
    assert Orphan(*SERVICE, "it") in world.plan().actions


def test_orphaned_objects_are_adopted_except_a_stateful_set() -> None:
    world = World()
    world.occupants = {key: Occupant("Job", "it") for key in (SERVICE, STATEFUL_SET)}
    actions = world.plan().actions
    assert [a.uid for a in actions if isinstance(a, Apply) and a.obj["kind"] == "Service"] == ["it", None]
    assert Delete("StatefulSet", "default", "digits-server", "it") in actions


def test_a_later_write_names_the_objects_uid() -> None:
    world = started()
    world.change(activeDeadlineSeconds=1000)
    applies = [action for action in world.plan().actions if isinstance(action, Apply)]
    assert applies
    assert all(action.uid == f"uid of {action.obj['metadata']['name']}" for action in applies)


def test_a_silo_without_a_namespace_does_not_stop_the_others() -> None:
    world = World()
    world.settle()
    name = next(name for name, client in world.clients.items() if client["spec"]["silo"] == "hospital-a")
    del world.clients[name]
    key = ("FederatedClient", "umbel-silo-hospital-a", name)
    world.write_failures = {key: WriteFailure('namespaces "umbel-silo-hospital-a" not found', 1, world.now + 20)}
    world.settle()
    assert name not in world.clients
    assert world.said("SilosReady") == ("False", "SomeNotReady")
    expected = 'hospital-a: NotCreated (namespaces "umbel-silo-hospital-a" not found)'
    assert expected in world.condition("SilosReady")["message"]
    assert world.plan().again <= 20
    world.now += 20
    world.one_pass()
    assert name in world.clients


def test_clients_of_another_trust_domain_are_deleted() -> None:
    world = started()
    client = next(iter(world.clients.values()))
    old = {**client, "metadata": {**client["metadata"], "name": "digits-of-old", "uid": "old"}}
    world.clients["digits-of-old"] = old
    world.settle()
    assert "digits-of-old" not in world.clients
    assert len(world.clients) == 4
