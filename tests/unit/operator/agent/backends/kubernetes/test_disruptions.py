"""The agent reports why a client's pod was evicted until the next pod runs, and finds a node that does not answer."""

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from unit.operator.agent.silo import NOW, RUNNING, World, ended, pod
from unit.operator.evicted_pods import LOW, OVER_DISK_LIMIT, OVER_REQUEST, disrupted, killed_by_kubelet, unscheduled

from umbel_operator.agent.backends.kubernetes.disruption_log import DisruptionLog
from umbel_operator.agent.backends.kubernetes.pod_client import ClusterObjects
from umbel_operator.api.conditions import find, timestamp

Object = dict[str, Any]

NO_REQUEST = "Container client was using 48Ki, request is 0, has larger consumption of ephemeral-storage. "


class Silo(World):
    """An agent whose client runs, with the memory of its watch."""

    def __init__(self, ca: Path, **spec: Any) -> None:
        super().__init__(ca, **spec)
        self.log = DisruptionLog()
        self.settle()
        self.sign()
        assert self.report(first()) == "Running"

    def seen(self) -> ClusterObjects:
        return replace(super().seen(), last_evicted=self.log.last_evicted("client"))

    def report(self, *pods: Object) -> str:
        self.pods = list(pods)
        self.settle()
        return str(self.condition["reason"])

    @property
    def condition(self) -> Any:
        return find(self.fc["status"]["conditions"], "Ready")


def first() -> Object:
    return {**pod("first", state=RUNNING), "spec": {"nodeName": "node-7"}}


def second(state: Object | None = None) -> Object:
    new = pod("second", state=state)
    new["metadata"]["creationTimestamp"] = timestamp(NOW + 1)
    return new


def silent() -> Object:
    """The first pod after the node lifecycle controller has marked it."""
    marked = first()
    marked["status"]["conditions"] = [
        {"type": "Ready", "status": "False"},
        {"type": "ContainersReady", "status": "True"},
    ]
    return marked


@pytest.fixture
def silo(tmp_path: Path) -> Silo:
    return Silo(tmp_path)


@pytest.mark.parametrize(
    ("evicted", "reason"),
    [
        (disrupted(first(), "EvictionByEvictionAPI", NOW), "NodeDrained"),
        (disrupted(first(), "PreemptionByScheduler", NOW), "Preempted"),
        (disrupted(first(), "DeletionByTaintManager", NOW), "NodeFailed"),
        (disrupted(first(), "DeletionByPodGC", NOW), "NodeFailed"),
        (killed_by_kubelet(first(), "Pod was terminated in response to shutdown.", NOW, "Terminated"), "NodeDrained"),
        (killed_by_kubelet(first(), "Preempted in order to admit critical pod", NOW, "Preempting"), "Preempted"),
        (killed_by_kubelet(first(), LOW.format("memory"), NOW), "NodePressure"),
        (killed_by_kubelet(first(), LOW.format("ephemeral-storage") + NO_REQUEST, NOW), "NodePressure"),
    ],
)
def test_an_eviction_is_a_wait_until_the_next_pod_runs(silo: Silo, evicted: Object, reason: str) -> None:
    silo.fc["status"]["failure"] = {"reason": "Memory"}  # an earlier one, with which the wait would count as a crash
    assert silo.report(evicted) == reason
    assert "failure" not in silo.fc["status"]
    silo.now += 3600  # the pod is gone, and the agent has no memory of it
    assert silo.report() == silo.report(second()) == reason
    assert silo.report(unscheduled(second())) == "WaitingForNode"
    assert silo.fc["status"]["lackingResources"] == ["cpu"]
    assert silo.report(second(RUNNING)) == "Running"


@pytest.mark.parametrize(
    ("message", "reason"),
    [
        (OVER_DISK_LIMIT, "EvictedForDisk"),
        ('Container client exceeded its local ephemeral storage limit "20Mi". ', "EvictedForDisk"),
        ('Usage of EmptyDir volume "tmp" exceeds the limit "10Gi". ', "EvictedForDisk"),
        (LOW.format("ephemeral-storage") + OVER_REQUEST.format("ephemeral-storage"), "EvictedForDisk"),
        ('Usage of EmptyDir volume "shared" exceeds the limit "1Gi". ', "EvictedForMemory"),
        (LOW.format("memory") + OVER_REQUEST.format("memory"), "EvictedForMemory"),
    ],
)
def test_an_eviction_for_own_use_is_a_failure_that_stays_for_ten_minutes(silo: Silo, message: str, reason: str) -> None:
    evicted = killed_by_kubelet(first(), message, NOW)
    assert silo.report(evicted, second()) == silo.report(evicted, second(RUNNING)) == reason
    assert silo.condition["status"] == "False"
    silo.now = NOW + 599
    assert silo.report(evicted, second(RUNNING)) == reason
    assert silo.condition["status"] == "True"
    assert "failure" in silo.fc["status"]
    assert silo.plan().again == pytest.approx(1)
    silo.now = NOW + 600
    assert silo.report(evicted, second(RUNNING)) == "Running"
    assert "failure" not in silo.fc["status"]
    assert silo.report(evicted) == "PodReplaced", "the old eviction does not explain a later deletion"


def test_the_watch_tells_the_cause_of_a_pod_that_is_gone(silo: Silo) -> None:
    silo.now += 60
    silo.log.note_pod("client", disrupted(first(), "PreemptionByScheduler", NOW + 60))
    silo.log.note_pod("client", killed_by_kubelet(first(), OVER_DISK_LIMIT, NOW + 30))  # listed again
    assert silo.report(second()) == "Preempted"


def test_a_pod_that_went_unobserved_is_awaited_unless_its_successor_fits_nowhere(silo: Silo) -> None:
    assert silo.report(second()) == "PodReplaced"
    assert silo.report(unscheduled(second())) == "Unschedulable"


def test_a_disruption_that_was_called_off_is_none(silo: Silo) -> None:
    staying = disrupted(first(), "PreemptionByScheduler", NOW)
    del staying["metadata"]["deletionTimestamp"]
    assert silo.report(staying) == "Running"


def test_a_restart_in_place_is_no_disruption(silo: Silo) -> None:
    assert silo.report(pod("first", state={"terminated": ended(0)})) == "Pending"


def test_a_fault_of_the_next_pod_replaces_the_eviction(silo: Silo) -> None:
    evicted = killed_by_kubelet(first(), OVER_DISK_LIMIT, NOW)
    silo.report(evicted)
    assert silo.report(evicted, second({"waiting": {"reason": "ErrImagePull"}})) == "ImagePullBackOff"
    assert "failure" not in silo.fc["status"]


def test_a_lost_node_is_reported_until_its_pod_is_gone(silo: Silo, caplog: pytest.LogCaptureFixture) -> None:
    assert silo.report(silent()) == "NodeLost"
    assert "node.kubernetes.io/out-of-service=nodeshutdown:NoExecute" in silo.condition["message"]
    assert "node-7" not in str(silo.fc["status"])
    assert silo.report(disrupted(silent(), "DeletionByTaintManager", NOW), second()) == "NodeLost"
    assert silo.report(second()) == "NodeFailed"
    assert silo.report(second(RUNNING)) == "Running"
    for _ in range(2):
        silo.log.note_lost_nodes("client", [silent()], NOW)
    assert caplog.text.count("node does not answer") == 1


def test_a_node_that_returns_or_holds_nothing_back_is_not_lost(silo: Silo) -> None:
    silo.report(silent())
    assert silo.report(first()) == "Running"
    assert silo.report(disrupted(silent(), "DeletionByTaintManager", NOW), second(RUNNING)) == "Running"


def test_a_readiness_gate_is_no_lost_node(silo: Silo) -> None:
    gated = silent()
    gated["spec"]["readinessGates"] = [{"conditionType": "example.org/ready"}]
    assert silo.report(gated) == "Running"


def test_a_deletion_that_nobody_confirms_shows_a_lost_node(silo: Silo) -> None:
    evicted = disrupted(first(), "EvictionByEvictionAPI", NOW, grace=15)
    assert silo.report(evicted, second()) == "NodeDrained"
    assert silo.plan().again == pytest.approx(75)
    silo.now += 75
    assert silo.report(evicted, second()) == "NodeLost"


@pytest.mark.parametrize(("limit", "size"), [("20Mi", "10Gi"), ("50Gi", "50Gi")])
def test_tmp_grows_with_the_limit_and_the_client_announces_evictions(tmp_path: Path, limit: str, size: str) -> None:
    silo = Silo(tmp_path, resources={"limits": {"ephemeral-storage": limit}})
    spec = silo.one("Deployment")["spec"]["template"]["spec"]
    assert {"name": "tmp", "emptyDir": {"sizeLimit": size}} in spec["volumes"]
    assert {"name": "UMBEL_REQUEUES", "value": "1"} in spec["containers"][0]["env"]


def test_a_pod_that_failed_long_ago_hides_no_disruption(silo: Silo) -> None:
    """A kubelet that restarts before its GPU plugin rejects its pods. They stay until somebody deletes them."""
    rejected = killed_by_kubelet(first(), "no healthy devices present", NOW - 9000, "UnexpectedAdmissionError")
    rejected["metadata"] |= {"name": "rejected", "creationTimestamp": timestamp(NOW - 9999)}
    assert silo.report(rejected, silent()) == "NodeLost"
    assert silo.report(rejected, first()) == "Running"
    assert silo.report(rejected, disrupted(first(), "EvictionByEvictionAPI", NOW), second()) == "NodeDrained"


def test_the_lacking_resources_are_reported_as_values_until_the_pod_runs(silo: Silo) -> None:
    assert silo.report(unscheduled(second())) == "Unschedulable"
    assert silo.fc["status"]["lackingResources"] == ["cpu"]
    assert silo.report(second(RUNNING)) == "Running"
    assert "lackingResources" not in silo.fc["status"]
