"""What the server does is read from its pod's status."""

from typing import Any

import pytest

from umbel.server.telemetry.logs import Log
from umbel.sizing.advice import MEMORY_SETTING
from umbel.sizing.need import Need
from umbel_operator.hub.planning.server_pod import TRIES, ConfigFailures, count_config_failures, pod_state, runs

RUNNING = {"running": {"startedAt": "2027-01-15T08:00:00Z"}}
AT = "2027-01-15T08:00:00Z"


def waiting(reason: str) -> dict[str, Any]:
    return {"waiting": {"reason": reason, "message": "words of a registry"}}


def ended(code: int, reason: str = "Error", message: str = "") -> dict[str, Any]:
    return {"terminated": {"exitCode": code, "reason": reason, "message": message, "finishedAt": AT}}


def pod(
    state: dict[str, Any] | None = None, last: dict[str, Any] | None = None, restarts: int = 0, **status: Any
) -> dict[str, Any]:
    """Returns a pod with other containers beside the server's, sorted by name as the API server does it."""
    beside = {
        "name": "istio-proxy",
        "state": RUNNING if "running" not in (state or {}) else waiting("ImagePullBackOff"),
    }
    container = {"name": "server", "state": state or {}, "lastState": last or {}, "restartCount": restarts}
    return {"metadata": {"uid": "pod"}, "status": {"containerStatuses": [beside, container], **status}}


UNSCHEDULED = [{"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": "0/3 nodes"}]


@pytest.mark.parametrize(
    ("found", "reason"),
    [
        (None, "Pending"),
        ({}, "Pending"),
        (pod(), "Pending"),
        (pod(waiting("ContainerCreating")), "Pending"),
        (pod(waiting("ErrImagePull")), "ImagePullBackOff"),
        (pod(waiting("ImagePullBackOff")), "ImagePullBackOff"),
        (pod(waiting("InvalidImageName")), "ImagePullBackOff"),
        (pod(waiting("CreateContainerConfigError")), "CreateContainerConfigError"),
        (pod(waiting("CrashLoopBackOff"), ended(3)), "CrashLoopBackOff"),
        (pod(waiting("CrashLoopBackOff"), ended(137, "OOMKilled")), "OOMKilled"),
        (pod(ended(137, "OOMKilled")), "OOMKilled"),
        (pod(RUNNING), "Starting"),
        (pod(RUNNING, ended(137, "OOMKilled")), "Starting"),
        ({"status": {"conditions": UNSCHEDULED}}, "Unschedulable"),
        ({"status": {"conditions": [UNSCHEDULED[0] | {"reason": "SchedulerError"}]}}, "Unschedulable"),
    ],
)
def test_reasons(found: dict[str, Any] | None, reason: str) -> None:
    sight = pod_state(found)
    assert sight.reason == reason
    assert "words of" not in sight.message


@pytest.mark.parametrize(
    ("found", "fault"),
    [
        (pod(ended(2, message="umbel: bad")), "bad"),
        (pod(waiting("CrashLoopBackOff"), ended(2, message="x\numbel: a\numbel: b\n")), "a\nb"),
        (pod(ended(2, message="Traceback")), "the server ended with status 2; its log says why"),
        (pod(ended(1, message="umbel: bad")), None),
        (pod(ended(139), ended(2, message="umbel: bad")), None),
        (pod(RUNNING, ended(2, message="umbel: bad")), None),
        (None, None),
    ],
)
def test_a_fault_counts_after_several_ends_with_status_2(found: dict[str, Any] | None, fault: str | None) -> None:
    assert pod_state(found, TRIES - 1).fault is None
    assert pod_state(found, TRIES).fault == fault


BACK_OFF = waiting("CrashLoopBackOff")


@pytest.mark.parametrize(
    ("seen", "count"),
    [
        ([pod(ended(2))], 1),
        ([pod(ended(2)), pod(BACK_OFF, ended(2)), pod(RUNNING, ended(2), 1), pod(ended(2), ended(2), 1)], 2),
        ([pod(BACK_OFF, ended(2)), pod(BACK_OFF, ended(2), 1), pod(BACK_OFF, ended(2), 2)], 3),
        ([pod(ended(2), ended(2), 1), pod(BACK_OFF, ended(2), 2)], 3),
        # Two ends for other reasons, and then the first with status 2.
        ([pod(ended(137), restarts=1), pod(ended(2), ended(137), 2)], 1),
        ([pod(ended(2)), pod(ended(137), ended(2), 1), pod(ended(2), ended(137), 2)], 1),
        # The exits between these two were not observed.
        ([pod(ended(2)), pod(BACK_OFF, ended(2), 2)], 1),
        ([pod(ended(2)), {**pod(ended(2)), "metadata": {"uid": "the next"}}], 1),
        ([pod(ended(2)), None, pod(waiting("ContainerCreating"), ended(2), 1)], 1),
    ],
)
def test_only_successive_ends_with_status_2_are_counted(seen: list[dict[str, Any] | None], count: int) -> None:
    config_failures = ConfigFailures()
    for found in seen:
        config_failures = count_config_failures(config_failures, found)
        assert count_config_failures(config_failures, found) == config_failures
    assert config_failures.count == count


@pytest.mark.parametrize(
    ("found", "has_ended"),
    [
        (pod(ended(0)), True),
        (pod(ended(1)), True),
        (pod(RUNNING, ended(0)), True),
        (pod(ended(137, "OOMKilled")), False),
        (pod(ended(2)), False),
        (pod(RUNNING), False),
        (None, False),
    ],
)
def test_only_an_end_with_an_outcome_counts(found: dict[str, Any] | None, has_ended: bool) -> None:
    assert (pod_state(found).ended is not None) == has_ended


def test_whether_it_runs() -> None:
    assert runs(pod(RUNNING))
    assert not runs(pod(ended(0)))
    assert not runs(pod(waiting("ContainerCreating")))
    assert not runs(None)


def test_a_server_that_ran_out_of_memory_passes_on_its_advice() -> None:
    warning = Need(least=3 << 30, peak=5 << 30).shortfall(MEMORY_SETTING, 4 << 30)
    assert "more memory than its limit, and needs 7Gi;" in pod_state(pod(ended(137, "OOMKilled", warning))).message


def test_the_advised_memory_is_a_field_of_the_log(capsys: pytest.CaptureFixture[str]) -> None:
    Log()("may_not_fit", message="in any words", advised_memory="7Gi")
    assert "and needs 7Gi;" in pod_state(pod(ended(137, "OOMKilled", capsys.readouterr().err))).message
