"""The site's Kueue labels on a client's Deployment, which Kueue does not let the agent change."""

from pathlib import Path

import pytest
from unit.operator.agent.silo import RUNNING, World, pod, site_file

from umbel_operator.agent.backends.kubernetes import kueue
from umbel_operator.agent.backends.kubernetes.actions import ApplyObject, DeleteObject

QUEUE = "kueue.x-k8s.io/queue-name"
PRIORITY = "kueue.x-k8s.io/priority-class"


def running(folder: Path, labels: dict[str, str]) -> World:
    world = World(folder, site_file(pods={"labels": labels}))
    world.settle()
    world.sign()
    world.settle()
    world.pods = [pod(state=RUNNING)]
    world.settle()
    return world


def labels(world: World) -> dict[str, str]:
    found = world.one("Deployment")["metadata"]["labels"]
    return {name: value for name, value in found.items() if name in (QUEUE, PRIORITY, "team")}


def test_the_deployment_has_the_kueue_labels_of_the_site(tmp_path: Path) -> None:
    world = running(tmp_path, {QUEUE: "gpu", PRIORITY: "low", "team": "imaging"})
    assert labels(world) == {QUEUE: "gpu", PRIORITY: "low"}
    assert world.one("Deployment")["spec"]["template"]["metadata"]["labels"][QUEUE] == "gpu"


@pytest.mark.parametrize("after", [{QUEUE: "cpu"}, {}])
def test_another_queue_replaces_the_deployment_once_its_client_has_stopped(
    tmp_path: Path, after: dict[str, str]
) -> None:
    world = running(tmp_path, {QUEUE: "gpu"})
    world.site = site_file(pods={"labels": after})
    world.settle()
    assert (labels(world), world.one("Deployment")["spec"]["replicas"]) == ({QUEUE: "gpu"}, 0)
    world.pods = []
    assert [action.kind for action in world.one_pass().actions if isinstance(action, DeleteObject)] == ["Deployment"]
    world.settle()
    assert (labels(world), world.one("Deployment")["spec"]["replicas"]) == (after, 1)


def test_a_client_of_an_earlier_agent_gets_the_label_at_its_next_start(tmp_path: Path) -> None:
    world = running(tmp_path, {QUEUE: "gpu"})
    metadata = world.one("Deployment")["metadata"]
    del metadata["labels"][QUEUE], metadata["annotations"][kueue.SITE_LABELS]
    assert not [action for action in world.plan().actions if isinstance(action, ApplyObject | DeleteObject)]
    world.change(desiredState="Suspended")
    world.settle()
    assert labels(world) == {}
    world.pods = []
    world.change(desiredState="Running")
    world.settle()
    assert labels(world) == {QUEUE: "gpu"}
