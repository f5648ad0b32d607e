"""A client follows its dataset's claim to the node of another job's client, or is queued for it."""

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from unit.operator.agent.silo import NAME, NOW, RUNNING, World, client, pod, site_file
from unit.operator.claim_users import NAMESPACE, UNSCHEDULABLE, Namespace, Object, pinned_nodes, pod_on

from umbel.status import reasons
from umbel_operator.agent.backends.kubernetes import manifests
from umbel_operator.agent.backends.kubernetes.backend import KubernetesBackend
from umbel_operator.agent.backends.kubernetes.pod_client import ClusterObjects
from umbel_operator.agent.values.federatedclient import ServerAddress
from umbel_operator.agent.values.plan import Clocks, Draft
from umbel_operator.api.placement import CHECK_SECONDS, Placement, with_pin
from umbel_operator.kube import ApiError

CLIENT = client(dataset="chest-ct")
CLAIM = "ct-2026"


def namespace_with(own: Object, holder_labels: Object | None = None) -> Any:
    api = Namespace()
    api.add_claim(CLAIM)
    api.add(pod_on("a", "holder", CLAIM, phase="Running", labels=holder_labels or {}))
    api.add({**own, "metadata": {**own["metadata"], "labels": dict(CLIENT.labels)}})
    api.fail_to_attach(CLAIM, "own")
    return api


async def pins_applied(api: Any, pin: str = "") -> list[list[str]]:
    """Returns the pins of the Deployments that an agent applies, if the client's has this ``pin`` now."""
    assert isinstance(CLIENT.server, ServerAddress)
    deployment = manifests.deployment(CLIENT, site_file(), NAMESPACE, CLIENT.server, 1)
    live = with_pin(manifests.with_table(deployment, CLIENT, site_file()), pin)
    api.put("Deployment", NAME, NAMESPACE, meta=live["metadata"], spec=live["spec"])
    draft = Draft()
    (await KubernetesBackend(api, NAMESPACE, "hospital-a").observe(NAME, CLIENT, site_file())).run(True, draft)
    applied = (getattr(action, "obj", {}) for action in draft.actions)
    return [pinned_nodes(obj["spec"]["template"]["spec"]) for obj in applied if obj.get("kind") == "Deployment"]


async def reason_in(api: Any) -> str:
    observed = await KubernetesBackend(api, NAMESPACE, "hospital-a").observe(NAME, CLIENT, site_file())
    return observed.diagnose(Clocks(NOW)).ready.reason


@pytest.mark.parametrize(
    ("node", "phase", "pin", "applied"),
    [("b", "Pending", "", [["a"]]), ("", "Pending", "a", []), ("b", "Running", "", []), ("b", "Running", "b", [])],
)
async def test_only_a_pod_that_has_not_started_is_moved(node: str, phase: str, pin: str, applied: object) -> None:
    assert await pins_applied(namespace_with(pod_on(node, "own", CLAIM, phase=phase)), pin) == applied


async def test_a_pod_that_fits_on_no_node_is_not_queued_behind_the_holder() -> None:
    api = namespace_with(pod_on("", "own", CLAIM))
    assert await pins_applied(api) == []
    assert await reason_in(api) == "Unschedulable"


IN_USE = "1 node has pod using PersistentVolumeClaim with the same name and ReadWriteOncePod access mode"


@pytest.mark.parametrize(("other_node", "reason"), [(IN_USE, "VolumeInUse"), ("1 Insufficient cpu", "Unschedulable")])
async def test_only_a_pod_that_fits_is_queued_for_a_claim_for_one_pod(other_node: str, reason: str) -> None:
    own = pod_on("", "own", CLAIM)
    message = f"0/2 nodes are available: 1 Insufficient memory, {other_node}."
    own["status"]["conditions"] = [{**UNSCHEDULABLE, "message": message}]
    api = namespace_with(own)
    api.add_claim(CLAIM, "ReadWriteOncePod")
    assert await reason_in(api) == reason


async def test_a_pod_that_is_about_to_move_is_still_starting() -> None:
    """Round 1 waits for a silo that is starting, and not for one that is queued."""
    assert await reason_in(namespace_with(pod_on("b", "own", CLAIM))) == "Pending"


async def test_a_holder_that_cannot_leave_its_dead_node_is_reported_with_the_remedy(
    caplog: pytest.LogCaptureFixture,
) -> None:
    api = namespace_with(pod_on("b", "own", CLAIM))
    api.gone("Pod", "holder")
    api.add(pod_on("dead", "holder", CLAIM, phase="Running", deletionTimestamp="2020-01-15T09:00:00Z"))
    assert await reason_in(api) == "NodeLost"
    assert "node does not answer" in caplog.text


async def test_the_pin_goes_with_the_holder() -> None:
    api = namespace_with(pod_on("", "own", CLAIM))
    api.gone("Pod", "holder")
    assert await pins_applied(api, "a") == [[]]


async def test_a_client_does_not_follow_its_own_predecessor() -> None:
    api = namespace_with(pod_on("b", "own", CLAIM, second=1), holder_labels=dict(CLIENT.labels))
    assert await pins_applied(api) == []


async def test_an_agent_that_may_not_list_events_still_manages_its_client() -> None:
    async def refuse(*_: object, **__: object) -> None:
        raise ApiError(403, "Forbidden", "events is forbidden")

    api = namespace_with(pod_on("b", "own", CLAIM))
    api.request = refuse
    assert await pins_applied(api) == []


class Sharing(World):
    placement = Placement()

    def seen(self) -> ClusterObjects:
        return replace(super().seen(), placement=self.placement)


def test_a_client_that_waits_for_a_claim_is_queued(tmp_path: Path) -> None:
    world = Sharing(tmp_path)
    world.settle()
    world.sign()
    world.placement = Placement("a", "holder", is_unsettled=True)
    world.settle()
    assert world.said("Ready") == ("False", "VolumeInUse")
    assert reasons.category_of("VolumeInUse").is_in_queue
    assert "holder" not in str(world.fc["status"])  # the hub learns no names
    assert world.plan().again == CHECK_SECONDS

    world.placement = Placement("", "holder", is_unsettled=True, is_brief=True)  # the holder is leaving
    world.settle()
    assert world.said("Ready") == ("False", "VolumeInUse")

    world.placement = Placement("a")
    world.pods = [pod(state=RUNNING)]
    world.settle()
    assert world.said("Ready") == ("True", "Running")


@pytest.mark.parametrize(("is_brief", "reason"), [(True, "NodeDrained"), (False, "VolumeInUse")])
def test_a_drain_is_named_unless_the_claim_stays_in_use(tmp_path: Path, is_brief: bool, reason: str) -> None:
    world = Sharing(tmp_path)
    world.settle()
    world.sign()
    world.settle()
    drained = {"type": "DisruptionTarget", "status": "True", "reason": "EvictionByEvictionAPI"}
    world.pods = [pod()]
    world.pods[0]["metadata"]["deletionTimestamp"] = "2027-01-15T08:00:15Z"
    world.pods[0]["status"]["conditions"] = [drained]
    world.placement = Placement("", "holder", is_unsettled=True, is_brief=is_brief)
    world.settle()
    assert world.said("Ready") == ("False", reason)
