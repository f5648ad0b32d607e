"""The server of a continued job follows the earlier job's volume, or waits for it."""

from dataclasses import replace
from typing import Any

import pytest
from unit.operator.claim_users import NAMESPACE, Namespace, Object, pinned_nodes, pod_on

from umbel_operator.api.conditions import find
from umbel_operator.api.placement import Placement, pin_of, with_pin
from umbel_operator.hub.cache.trim import trimmed
from umbel_operator.hub.control.server_placement import find_placement
from umbel_operator.hub.job_queue import DEADLOCK_SECONDS, JobQueue, Request, Turn
from umbel_operator.hub.observed import Observed
from umbel_operator.hub.planning.turns import next_turn

from .continuing_job import Later

EARLIER = "before-model-12345678"
JOB = {
    "metadata": {"name": "next", "namespace": NAMESPACE, "uid": "87654321-0"},
    "spec": {"continueFrom": "before"},
    "status": {"continues": {"name": "before", "uid": "12345678-9"}},
}


def seen(pod: Object | None, pin: str = "") -> Observed:
    meta = {"name": "next-server", "annotations": {"umbel.dev/digest": "0"}}
    whole = {"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": meta, "spec": {"template": {"spec": {}}}}
    objects = {("StatefulSet", NAMESPACE, "next-server"): trimmed(with_pin(whole, pin))}
    return Observed(objects=objects, pod=pod and trimmed({"apiVersion": "v1", **pod}), earlier_volume=True)


@pytest.mark.parametrize(
    ("node", "phase", "pin", "expected"),
    [
        (None, "", "", Placement("a", "", True)),
        ("b", "Pending", "", Placement("a", "other-server-0", True, is_brief=True)),
        ("", "Pending", "a", Placement("a", "other-server-0", True)),
        ("b", "Running", "b", Placement("b")),
    ],
)
async def test_a_server_is_placed_until_it_runs(node: str | None, phase: str, pin: str, expected: Placement) -> None:
    api: Any = Namespace()
    api.add_claim(EARLIER)
    api.add(pod_on("a", "other-server-0", EARLIER, phase="Running"))
    api.fail_to_attach(EARLIER, "next-server-0")
    pod = None if node is None else api.add(pod_on(node, "next-server-0", EARLIER, phase=phase))
    assert await find_placement(api, JOB, seen(pod, pin)) == expected


async def test_an_ordinary_start_costs_no_request() -> None:
    pod = pod_on("a", "next-server-0", creationTimestamp="2100-01-01T00:00:00Z")
    no_api: Any = None
    for observed in (seen(None), seen(pod)):
        assert await find_placement(no_api, JOB, replace(observed, earlier_volume=False)) == Placement()


class Sharing(Later):
    placement = Placement()

    def observed(self) -> Observed:
        return replace(super().observed(), placement=self.placement)


def test_the_status_names_the_wait_and_the_pin_is_removed_again() -> None:
    world = Sharing()
    world.settle()
    unpinned = world.one("StatefulSet")["spec"]
    world.placement = Placement("a", "other-server-0", True)
    world.settle()
    assert pinned_nodes(world.one("StatefulSet")["spec"]["template"]["spec"]) == ["a"]
    assert find(world.obj["status"]["conditions"], "ServerReady")["reason"] == "VolumeInUse"
    world.placement = Placement()
    world.settle()
    assert (world.one("StatefulSet")["spec"], pin_of(world.one("StatefulSet"))) == (unpinned, "")


def request_of(*, has_volume: bool, age: int) -> Request:
    """Returns the request of a job that has either the earlier volume at the hub, or those in the silos."""
    world = Sharing()
    world.settle()
    if has_volume:
        world.serve("WaitingForSilos", reason="WaitingForQueuedSilos")
        for client in world.clients.values():
            client["status"]["conditions"][1] |= {"status": "False", "reason": "VolumeInUse"}
    else:
        world.placement = Placement("", "other-server-0", True)
    turn = world.one_pass().turn
    assert turn is not None
    return replace(turn.request, uid=str(age), rank=(-age, "", ""))


@pytest.mark.parametrize("older_has_volume", [True, False])
def test_the_younger_job_yields_in_a_deadlock_between_the_hub_and_the_silos(older_has_volume: bool) -> None:
    older, younger = request_of(has_volume=older_has_volume, age=2), request_of(has_volume=not older_has_volume, age=1)
    turns = {request.uid: Turn(request, "Admitted") for request in (older, younger)}
    for now in (0, DEADLOCK_SECONDS, DEADLOCK_SECONDS + 1):
        for request in (older, younger):
            turns[request.uid] = next_turn(request, JobQueue(turns), now)
    assert [turn.stage for turn in turns.values()] == ["Admitted", "Waiting"]
