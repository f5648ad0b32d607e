"""A pod follows its ReadWriteOnce claim to another pod's node, waits there, and is never pinned for longer."""

from collections.abc import AsyncIterator
from typing import Any

import pytest
from unit.operator.claim_users import NAMESPACE, Namespace, Object, pinned_nodes, pod_on

from umbel_operator.api.placement import ClaimUsers, can_move, pin_of, place, with_pin
from umbel_operator.kube import shared_claims, volume_reader

HOLDER = pod_on("a", "holder", phase="Running", second=9)
LEAVING = pod_on("a", "holder", phase="Running", deletionTimestamp="2020-01-15T09:00:00Z")


def attached(*pods: Object, unattached: str = "") -> ClaimUsers:
    return ClaimUsers(pods, attached=frozenset({"data", "earlier"}), unattached=frozenset({unattached}))


@pytest.mark.parametrize(
    ("pod", "pin", "users", "node", "holder"),
    [
        pytest.param(None, "", attached(), "", "", id="first pod"),
        pytest.param(None, "", attached(HOLDER), "a", "", id="second pod"),
        pytest.param(None, "", attached(pod_on("", "other")), "", "", id="other pod has no node"),
        pytest.param(pod_on("b", "own"), "", ClaimUsers([HOLDER]), "", "", id="claim attaches to no node"),
        pytest.param(pod_on("b", "own"), "", attached(HOLDER), "a", "holder", id="landed elsewhere"),
        pytest.param(pod_on("a", "own"), "", attached(HOLDER), "", "", id="landed beside the holder"),
        pytest.param(pod_on("", "own"), "a", attached(HOLDER), "a", "holder", id="does not fit"),
        pytest.param(pod_on("", "own"), "a", attached(), "", "", id="holder has ended"),
        pytest.param(pod_on("a", "own"), "a", attached(), "a", "", id="holder has ended, and left room"),
        pytest.param(pod_on("", "own"), "a", attached(LEAVING), "", "holder", id="node is drained"),
        pytest.param(pod_on("b", "own"), "", attached(LEAVING), "", "holder", id="holder is still stopping"),
        pytest.param(pod_on("", "own"), "b", attached(HOLDER), "a", "holder", id="holder has moved"),
        pytest.param(
            pod_on("", "own"), "", ClaimUsers([HOLDER], exclusive=frozenset({"data"})), "", "holder", id="OncePod"
        ),
    ],
)
def test_placement(pod: Object | None, pin: str, users: ClaimUsers, node: str, holder: str) -> None:
    found = place(pod, pin, users)
    assert (found.node, found.holder, found.is_unsettled) == (node, holder, bool(users.pods))


@pytest.mark.parametrize(("unattached", "pins"), [("", ("", "a")), ("one", ("b", "")), ("two", ("", "a"))])
def test_only_one_of_two_simultaneous_pods_moves(unattached: str, pins: tuple[str, str]) -> None:
    one, two = pod_on("a", "one"), pod_on("b", "two")
    found = [place(own, "", attached(other, unattached=unattached)).node for own, other in ((one, two), (two, one))]
    assert tuple(found) == pins


def test_a_pod_whose_claims_are_on_two_nodes_waits_on_one_of_them() -> None:
    users = attached(HOLDER, pod_on("b", "reader", "earlier", phase="Running", second=20))
    for node, holder in (("c", "holder"), ("b", "holder"), ("a", "reader")):
        found = place(pod_on(node, "own", "data", "earlier"), "a" if node == "a" else "", users)
        assert (found.node, found.holder) == ("a", holder)


def test_a_pod_that_has_started_or_is_in_a_queue_stays() -> None:
    pending = pod_on("a", "own")
    checking = {**pending, "status": {"initContainerStatuses": [{"state": {"running": {}}}]}}
    gated = {**pending, "spec": {"schedulingGates": [{"name": "kueue.x-k8s.io/admission"}]}}
    assert [can_move(pod) for pod in (None, pending, HOLDER, checking, gated)] == [True, True, False, False, False]


def test_a_pin_narrows_each_term_of_an_administrators_affinity() -> None:
    terms = [{"matchExpressions": [{"key": "pool", "operator": "In", "values": [pool]}]} for pool in ("cpu", "gpu")]
    affinity = {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}}}
    deployment = {"metadata": {}, "spec": {"template": {"spec": {"affinity": affinity}}}}
    pinned = with_pin(deployment, "a")
    assert (pin_of(pinned), pinned_nodes(pinned["spec"]["template"]["spec"])) == ("a", ["a", "a"])
    assert "gpu" in str(pinned)
    assert with_pin(deployment, "") == deployment
    assert "matchFields" not in str(deployment)


@pytest.mark.parametrize(
    ("modes", "event_of", "phase", "node", "holder"),
    [
        (["ReadWriteOnce"], "data", "Running", "a", "holder"),
        (["ReadWriteOnce"], "data", "Succeeded", "", ""),  # such as a snapshot's pod
        (["ReadWriteOnce"], "data-2", "Running", "", ""),  # such as NFS, which has no Events
        (["ReadWriteOnce", "ReadOnlyMany"], "data", "Running", "", ""),
        (["ReadWriteMany"], "data", "Running", "", ""),
        (["ReadWriteOncePod"], "", "Running", "", "holder"),
    ],
)
async def test_which_claims_tie_a_pod(modes: list[str], event_of: str, phase: str, node: str, holder: str) -> None:
    api: Any = Namespace()
    api.add_claim("data", *modes)
    api.add(pod_on("a", "holder", phase=phase))
    own = api.add(pod_on("", "own"))
    api.fail_to_attach(event_of, "own")
    users = await shared_claims.find_users(api, NAMESPACE, ["data"], is_own=own.__eq__, is_pinned=False)
    found = place(own, "", users)
    assert (found.node, found.holder) == (node, holder)


class Cluster(Namespace):
    """Puts a pod on node b unless it is pinned. ``room``: whether node a, where the claim is attached, has any."""

    def __init__(self, *, room: bool) -> None:
        super().__init__()
        self.room = room
        self.created: list[Object] = []
        self.add_claim("data")
        self.add(HOLDER)

    async def create(self, manifest: Object) -> Object:
        self.created.append(manifest["spec"])
        name = manifest["metadata"]["name"]
        node = manifest["spec"].get("nodeName") or next(iter(pinned_nodes(manifest["spec"])), "b")
        is_held = "holder" in self.names("Pod")
        pod = pod_on(node if self.room or node == "b" else "", name, annotations=manifest["metadata"]["annotations"])
        if "nodeName" in manifest["spec"] and not self.room:
            pod["status"] = {"phase": "Failed", "reason": "OutOfcpu"}
        elif node == "b" and is_held:
            self.fail_to_attach("data", name)
        elif node == "b" or self.room:
            pod["status"] = {"phase": "Running", "containerStatuses": [{"name": "reader", "state": {"running": {}}}]}
        return self.add(pod)


async def read_from(cluster: Any, monkeypatch: pytest.MonkeyPatch, user: Object | None = None) -> bytes:
    async def read(*_: object) -> AsyncIterator[bytes]:
        yield b"model"

    monkeypatch.setattr(volume_reader, "read", read)
    monkeypatch.setattr(volume_reader, "POLL_SECONDS", 0)
    monkeypatch.setattr(shared_claims, "FOLLOW_SECONDS", 0)
    monkeypatch.setattr("umbel_operator.api.placement.CHECK_SECONDS", 0)
    return await volume_reader.read_files(cluster, volume_reader.VolumeClaim("data", NAMESPACE, "i", user=user), "f")


async def test_a_reader_moves_to_the_node_of_its_volume(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = Cluster(room=True)
    assert await read_from(cluster, monkeypatch) == b"model"
    assert list(map(pinned_nodes, cluster.created)) == [[], ["a"]]
    assert cluster.names("Pod") == ["holder"]


@pytest.mark.parametrize("user", [None, HOLDER], ids=["another job's server", "its own server"])
async def test_a_reader_waits_for_a_full_node_until_the_holder_ends(
    monkeypatch: pytest.MonkeyPatch, user: Object | None
) -> None:
    cluster = Cluster(room=False)
    said = []

    def end_holder(message: str, **_: object) -> None:
        said.append(message)
        if "holder" in message:
            cluster.gone("Pod", "holder")

    monkeypatch.setattr("click.echo", end_holder)
    assert await read_from(cluster, monkeypatch, user) == b"model"
    assert list(map(pinned_nodes, cluster.created))[-3:] == [[], ["a"], []]
    assert said == ["pod holder is using the volume; waiting for it"]
