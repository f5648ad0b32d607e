"""The hub shows a pool's devices, and keeps the server of its Complete job for the handover."""

from typing import Any

from unit.operator.hub.continuing_job import Later
from unit.operator.hub.world import NOW, World, federated_job, started

from umbel_operator.api.conditions import timestamp
from umbel_operator.cli.results import job_screen
from umbel_operator.hub import job_metrics

DAY = 86_400
POOL: dict[str, Any] = {
    "silos": [],
    "pool": {"name": "phones", "restSeconds": DAY},
    "rounds": {"total": 3, "updates": 200},
    "privacy": {"minCohort": 100},
}


def handing_over(**spec: Any) -> World:
    world = started(**POOL, **spec)
    world.serve("Complete", 3, devices={"connected": 0, "resting": 0, "handoverUntil": timestamp(NOW + 2 * DAY)})
    world.settle()
    return world


def test_a_resting_fleet_is_not_waiting_for_silos() -> None:
    world = started(**POOL)
    devices = {"connected": 2, "resting": 240, "nextReturn": "2030-01-02T03:04:05Z"}
    world.serve("Gathering", 1, reason="WaitingForRestingDevices", message="they rest", devices=devices)
    world.settle()
    assert world.said("Progressing") == ("True", "WaitingForRestingDevices")
    assert world.status["devices"] == devices
    assert world.status["silos"]["summary"] == "connected=2,resting=240,next=2030-01-02T03:04:05Z"
    assert any(line.startswith("devices") and "240 resting" in line for line in job_screen.lines(world.obj))
    metrics = job_metrics.job_metrics(world.obj, [])
    assert metrics["fl_federatedjob_waiting", ("WaitingForSilos",)] == 0
    assert metrics["fl_federatedjob_waiting", ("WaitingForRestingDevices",)] == 1


def test_the_server_of_a_complete_job_runs_until_the_handover_ends() -> None:
    world = handing_over(ttlSecondsAfterFinished=60)
    assert world.has("Complete")
    world.now = NOW + DAY
    world.ends(137, restarts=1)
    world.settle()
    assert (world.replicas, world.plan().delete_job) == (1, False)
    assert world.plan().again > 60  # nothing is due for a day
    world.serve("Releasing", 3, devices={"connected": 0, "resting": 0})  # it has only just started again
    world.settle()
    assert world.replicas == 1
    world.now = NOW + 2 * DAY
    world.serve("Complete", 3, handedOver=True)
    assert world.plan().delete_job


def test_the_server_stops_after_the_handover_even_if_it_is_silent() -> None:
    world = handing_over()
    world.pod, world.server, world.now = None, None, NOW + 2 * DAY - 1
    world.settle()
    assert world.replicas == 1
    world.now += 1
    world.settle()
    assert world.replicas == 0
    assert "resting" not in world.status["devices"]


def test_deleting_the_job_ends_the_handover() -> None:
    world = handing_over()
    assert world.plan().lingers
    world.obj["metadata"]["deletionTimestamp"] = timestamp(NOW)
    assert not world.plan().lingers


def test_a_continuing_job_starts_on_the_node_where_the_earlier_volume_is_attached() -> None:
    world = Later(**{**POOL, "rounds": {"total": 6, "updates": 200}})
    world.earlier |= {"spec": federated_job(**POOL)["spec"], "status": handing_over().status}
    world.settle()
    assert world.replicas == 1
    affinity = world.one("StatefulSet")["spec"]["template"]["spec"]["affinity"]["podAffinity"]
    (preferred,) = affinity["preferredDuringSchedulingIgnoredDuringExecution"]
    assert "12345678-9" in preferred["podAffinityTerm"]["labelSelector"]["matchLabels"].values()
