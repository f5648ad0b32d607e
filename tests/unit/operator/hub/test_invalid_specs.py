"""Invalid specs: a new job fails, and a running one continues with its earlier spec."""

import json

import pytest
from unit.operator.hub.world import SILOS, UID, World, started

from umbel_operator.api.conditions import timestamp
from umbel_operator.api.digest import stamped
from umbel_operator.hub.manifests import server
from umbel_operator.hub.manifests.common import JobIdentity
from umbel_operator.hub.planning.plan import Delete
from umbel_operator.hub.reconcile import running_spec

CONFIG_MAP = ("ConfigMap", "default", "digits-server")
WRONG = {"total": 3, "updates": 1, "quorum": 3}


def test_a_new_job_fails_and_lists_every_fault() -> None:
    world = World(rounds=WRONG)
    world.settle()
    assert world.said("Failed") == ("True", "InvalidSpec")
    assert "spec.rounds" in world.condition("Failed")["message"]
    assert world.said("Progressing") == ("False", "Failed")
    assert "completionTime" in world.status
    assert world.objects == {}
    assert world.clients == {}


def test_a_failed_job_stays_failed() -> None:
    world = World(rounds=WRONG)
    world.settle()
    world.change(rounds={"total": 3, "updates": 3, "quorum": 3})
    world.settle()
    assert world.said("Failed") == ("True", "InvalidSpec")
    assert world.objects == {}
    assert world.clients == {}


def test_a_running_job_continues_and_reports_the_fault() -> None:
    world = started()
    objects, clients = dict(world.objects), dict(world.clients)
    world.change(rounds=WRONG)
    world.settle()
    assert world.said("SpecAccepted") == ("False", "InvalidSpec")
    assert "spec.rounds" in world.condition("SpecAccepted")["message"]
    assert world.said("Stalled") == ("True", "InvalidSpec")
    assert [event.type for event in world.events if event.reason == "InvalidSpec"] == ["Warning"]
    assert world.said("Progressing") == ("True", "Training")
    assert (world.objects, world.clients) == (objects, clients)
    assert not world.has("Failed")


def test_the_status_of_a_job_with_an_invalid_spec_is_still_updated() -> None:
    world = started()
    world.change(rounds=WRONG)
    world.serve("Training", 2)
    world.settle()
    assert world.status["round"]["progress"] == "2/3"
    world.serve("Complete", 3)
    world.settle()
    world.ends(0)
    world.settle()
    assert world.has("Complete")
    assert world.replicas == 0


def test_a_failed_job_is_deleted_after_its_time_to_live() -> None:
    world = World(rounds=WRONG, ttlSecondsAfterFinished=30)
    assert world.one_pass().again == 30
    world.now += 31
    assert world.plan().delete_job


def test_a_job_with_an_invalid_spec_can_be_suspended() -> None:
    world = started()
    world.change(rounds=WRONG, suspend=True)
    world.settle()
    assert world.said("SpecAccepted") == ("False", "InvalidSpec")
    assert world.said("Suspended") == ("True", "Suspended")
    assert world.replicas == 0


def test_a_corrected_spec_is_accepted() -> None:
    world = started()
    before = world.obj["spec"]["rounds"]
    world.change(rounds=WRONG)
    world.settle()
    world.change(rounds=before)
    world.settle()
    assert not world.has("SpecAccepted")
    assert not world.has("Stalled")


def test_a_job_that_trains_does_not_fail_when_its_earlier_spec_is_lost_too() -> None:
    world = started()
    before = world.obj["spec"]["rounds"]
    world.change(rounds=WRONG)
    world.settle()
    del world.objects[CONFIG_MAP]
    clients = dict(world.clients)
    world.now += 1000
    world.settle()
    assert not world.has("Failed")
    assert world.said("SpecAccepted") == ("False", "InvalidSpec")
    assert (world.replicas, world.clients) == (1, clients)
    world.change(rounds=before)
    world.settle()
    assert not world.has("SpecAccepted")
    assert CONFIG_MAP in world.objects


def test_a_running_spec_that_a_newer_operator_refuses_is_reported_once() -> None:
    world = started()
    live = world.objects[CONFIG_MAP]
    refused = live["data"]["job.json"].replace('"total": 3', '"total": -3')
    assert refused != live["data"]["job.json"]
    world.objects[CONFIG_MAP] = stamped(server.config_map(JobIdentity("digits", "default", UID), refused))
    assert running_spec(JobIdentity("digits", "default", UID), world.observed()) is not None
    world.change(rounds=WRONG)
    world.settle()
    assert not world.has("Failed")
    assert world.said("SpecAccepted") == ("False", "InvalidSpec")
    assert world.replicas == 1


@pytest.mark.parametrize("changed", ["broken", "another rate", "gone"])
def test_a_manifest_that_somebody_changed_is_written_again(changed: str) -> None:
    app = {"client": "digits.client:app", "image": "registry.example.org/digits:1", "config": {"rate": 0.1}}
    world = started(app=app)
    text = world.objects[CONFIG_MAP]["data"]["job.json"]
    data = {"broken": {"job.json": text + "}"}, "another rate": {"job.json": text.replace("0.1", "0.5")}, "gone": {}}
    world.objects[CONFIG_MAP] = {**world.objects[CONFIG_MAP], "data": data[changed]}
    world.settle()
    assert world.objects[CONFIG_MAP]["data"]["job.json"] == text
    assert not world.has("SpecAccepted")


def test_what_is_left_of_an_ended_job_is_stopped_once() -> None:
    """A finalizer may keep an object that was deleted."""
    world = started()
    world.serve("Complete", 3)
    world.settle()
    world.change(rounds=WRONG)
    del world.objects[CONFIG_MAP]
    deleted = [action for action in world.plan().actions if isinstance(action, Delete)]
    assert {action.kind for action in deleted} == {"StatefulSet", "FederatedClient"}
    for live in (*world.objects.values(), *world.clients.values()):
        live["metadata"]["deletionTimestamp"] = timestamp(world.now)
    assert not [action for action in world.plan().actions if isinstance(action, Delete)]


def silos(**own: object) -> list[dict[str, object]]:
    return [{"name": name, "dataset": "digits", "config": own.get(name[-1], {})} for name in SILOS]


def test_the_settings_of_a_silo_cannot_change() -> None:
    world = started(silos=silos(b={"rate": 0.1}))
    for changed in (silos(b={"rate": 0.2}), silos(), silos(a={"rate": 0.1}, b={"rate": 0.1})):
        world.change(silos=changed)
        world.settle()
        assert world.said("SpecAccepted") == ("False", "InvalidSpec")
        assert (
            "].config: cannot change once the job exists; change it back" in world.condition("SpecAccepted")["message"]
        )
        assert world.instructions is not None
        assert world.instructions.settings == {"hospital-b": {"rate": 0.1}}
    world.change(silos=silos(b={"rate": 0.1}))
    world.settle()
    assert not world.has("SpecAccepted")


def test_under_differential_privacy_each_silo_approves_its_own_settings_and_sees_no_others() -> None:
    noise = {"differentialPrivacy": {"unit": "Example", "epsilon": 1, "delta": 1e-6, "clip": 1}}
    world = started(silos=silos(b={"rate": 0.1})[:3], privacy=noise)
    shown = [json.loads(client["spec"]["terms"])["silos"] for _, client in sorted(world.clients.items())]
    assert shown == [{}, {"hospital-b": {"rate": 0.1}}, {}]


def test_a_silo_that_is_added_may_have_settings() -> None:
    world = started(silos=silos()[:3])
    world.change(silos=silos(d={"rate": 0.2}))
    world.settle()
    assert not world.has("SpecAccepted")
    assert world.instructions is not None
    assert world.instructions.settings == {"hospital-d": {"rate": 0.2}}
    assert "hospital-d" in world.instructions.members
