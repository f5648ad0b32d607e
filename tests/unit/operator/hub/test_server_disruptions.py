"""The job's status says why its server's pod was evicted, or that its node is lost."""

import pytest
from unit.operator.evicted_pods import LOW, OVER_DISK_LIMIT, OVER_REQUEST, disrupted, killed_by_kubelet, unscheduled

from umbel_operator.api.conditions import find
from umbel_operator.hub.cache.job_cache import JobCache
from umbel_operator.hub.cache.staleness import Stale
from umbel_operator.hub.cache.trim import trimmed
from umbel_operator.hub.observed import Object, Observed

from .world import NOW, World, started

TAINT = "node.kubernetes.io/out-of-service=nodeshutdown:NoExecute"


def report(world: World, pod: Object) -> str:
    """Returns the reason of ServerReady once the server has this pod, and does not answer."""
    world.pod, world.server = trimmed({"apiVersion": "v1", "kind": "Pod", **pod}), None
    world.settle()
    return world.said("ServerReady")[1]


def pod_of(world: World) -> Object:
    assert world.pod is not None
    return world.pod


def successor() -> Object:
    return {"metadata": {"name": "digits-server-0", "namespace": "default", "uid": "next"}, "spec": {}, "status": {}}


@pytest.mark.parametrize(
    ("condition", "reason"), [("EvictionByEvictionAPI", "NodeDrained"), ("PreemptionByScheduler", "Preempted")]
)
def test_an_evicted_server_is_awaited_and_keeps_the_jobs_turn(condition: str, reason: str) -> None:
    world = started()
    assert report(world, disrupted(pod_of(world), condition, NOW)) == reason
    assert report(world, successor()) == reason
    assert report(world, unscheduled(successor())) == "WaitingForNode"
    assert [event.type for event in world.events if event.reason == reason] == ["Normal"]
    turn = world.plan().turn
    assert turn is not None
    assert (turn.stage, turn.since) == ("Admitted", None), "no time runs after which it would step back"
    world.serve()
    world.settle()
    assert world.said("ServerReady") == ("True", "Reachable")


@pytest.mark.parametrize(
    ("message", "reason", "resource"),
    [
        (OVER_DISK_LIMIT, "EvictedForDisk", "ephemeral-storage"),
        (LOW.format("memory") + OVER_REQUEST.format("memory"), "EvictedForMemory", "requests.memory"),
    ],
)
def test_an_eviction_for_own_use_names_the_resource(message: str, reason: str, resource: str) -> None:
    world = started()
    assert report(world, killed_by_kubelet(pod_of(world), message, NOW)) == report(world, successor()) == reason
    assert [resource in event.message for event in world.events if event.reason == reason] == [True]


def test_a_lost_node_is_reported_with_its_remedy_until_the_next_pod_runs() -> None:
    world = started()
    world.pod_node_lost = world.silent_since = NOW
    world.now += 60
    assert report(world, pod_of(world)) == "NodeLost"
    assert TAINT in find(world.status["conditions"], "ServerReady")["message"]
    assert "node does not answer" in find(world.status["conditions"], "Progressing")["message"]
    world.pod_node_lost = None
    assert report(world, successor()) == "NodeLost"


def test_a_fault_of_the_next_pod_replaces_the_eviction() -> None:
    world = started()
    report(world, disrupted(pod_of(world), "EvictionByEvictionAPI", NOW))
    pulling = {"containerStatuses": [{"name": "server", "state": {"waiting": {"reason": "ErrImagePull"}}}]}
    assert report(world, {**successor(), "status": pulling}) == "ImagePullBackOff"


def test_the_watch_remembers_an_eviction_until_another_pod_runs() -> None:
    running = pod_of(started())
    cache = JobCache()
    remembered = []
    for pod in (killed_by_kubelet(running, OVER_DISK_LIMIT, NOW), successor(), running):
        cache.pod_changed(pod)
        cache.store_read(Observed(), Stale(False, True, frozenset()), (), NOW)
        remembered.append(cache.observed.last_eviction)
    assert remembered == ["EvictedForDisk", "EvictedForDisk", ""]


def test_a_server_stays_on_a_silent_node_until_it_could_be_replaced() -> None:
    (stateful_set,) = [obj for obj in started().objects.values() if obj["kind"] == "StatefulSet"]
    assert [each["tolerationSeconds"] for each in stateful_set["spec"]["template"]["spec"]["tolerations"]] == [300, 300]
