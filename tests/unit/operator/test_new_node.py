"""Commands wait for a node that an autoscaler has yet to start, and say so."""

from typing import Any

import pytest

from umbel.errors import CliError
from umbel_operator.api import scheduling
from umbel_operator.api.conditions import timestamp
from umbel_operator.hub.control import reading_pods
from umbel_operator.kube import volume_reader
from umbel_operator.kube.shared_claims import ClaimFollower

CREATED = 1_800_000_000.0
NO_NODE = "0/3 nodes are available: 3 node(s) were unschedulable."


def pod(*, scheduled_after: float | None, running: bool = False) -> dict[str, Any]:
    condition = {"type": "PodScheduled", "status": "False", "message": NO_NODE}
    if scheduled_after is not None:
        condition = {"type": "PodScheduled", "status": "True"}
    condition["lastTransitionTime"] = timestamp(CREATED + (scheduled_after or 0))
    status: dict[str, Any] = {"phase": "Pending", "conditions": [condition]}
    if running:
        status["containerStatuses"] = [{"name": "reader", "state": {"running": {}}}]
    return {"metadata": {"creationTimestamp": timestamp(CREATED)}, "status": status}


async def await_reader(api: Any) -> None:
    follower = ClaimFollower(api, {"metadata": {"name": "reader", "namespace": "default"}, "spec": {}})
    await volume_reader._running(api, "default", "reader", follower)


class PodStates:
    """An API server that returns the next state of the pod with each request."""

    def __init__(self, *states: dict[str, Any]) -> None:
        self.states = list(states)

    async def get(self, *_: object) -> dict[str, Any]:
        return self.states.pop(0)


@pytest.mark.parametrize(("scheduled_after", "allowed"), [(0, 120), (None, 720), (180, 720)])
def test_only_a_pod_that_needs_a_new_node_gets_ten_more_minutes(scheduled_after: float | None, allowed: int) -> None:
    assert scheduling.allowed_start_seconds(pod(scheduled_after=scheduled_after), 120) == allowed


async def test_the_reader_waits_for_a_node_and_says_so_once(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(volume_reader, "START_SECONDS", 0.0)
    monkeypatch.setattr(volume_reader, "POLL_SECONDS", 0.0)
    waiting = pod(scheduled_after=None)
    api: Any = PodStates(waiting, waiting, pod(scheduled_after=180), pod(scheduled_after=180, running=True))
    await await_reader(api)
    assert not api.states
    assert capsys.readouterr().err == f"pod reader needs a node; waiting up to 10 min ({NO_NODE})\n"


async def test_the_reader_gives_up_with_the_schedulers_explanation(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(volume_reader, "START_SECONDS", 0.0)
    monkeypatch.setattr(scheduling, "NEW_NODE_SECONDS", 0.0)
    api: Any = PodStates(pod(scheduled_after=None))
    with pytest.raises(CliError, match="were unschedulable"):
        await await_reader(api)


@pytest.mark.parametrize(("age", "is_abandoned"), [(700, False), (800, True)])
def test_the_operator_keeps_a_reading_pod_while_its_command_waits(age: int, is_abandoned: bool) -> None:
    assert reading_pods._is_abandoned(pod(scheduled_after=None), CREATED + age) == is_abandoned
