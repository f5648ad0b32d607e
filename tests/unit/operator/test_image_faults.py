"""An image that cannot run has its cause in the status. tests/cluster/test_bad_images.py has a real containerd."""

from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest
from unit.operator.agent import silo
from unit.operator.hub.world import World

from umbel_operator.agent.backends.kubernetes.diagnosis import diagnose
from umbel_operator.agent.backends.kubernetes.pod_start import read_start_log
from umbel_operator.api.conditions import find
from umbel_operator.kube import ApiError

NOT_FOUND = (
    "failed to create containerd task: failed to create shim task: OCI runtime create failed: runc create failed: "
    'unable to start container process: exec: "umbel": executable file not found in $PATH: unknown'
)
BAD_FORMAT = "exec /opt/umbel/bin/umbel: exec format error\n"


def ended(reason: str, code: int, message: str = "") -> dict[str, Any]:
    end = {"reason": reason, "exitCode": code, "message": message}
    return {"state": {"waiting": {"reason": "CrashLoopBackOff"}}, "lastState": {"terminated": end}}


def waiting(reason: str, message: str) -> dict[str, Any]:
    return {"state": {"waiting": {"reason": reason, "message": message}}}


STATUSES = [
    (ended("StartError", 128, NOT_FOUND), "ImageLacksUmbel"),
    (waiting("CreateContainerError", "executable file `umbel` not found in $PATH"), "ImageLacksUmbel"),
    (ended("Error", 1, BAD_FORMAT), "WrongArchitecture"),
    (ended("Error", 1), "CrashLoopBackOff"),
    (waiting("ErrImagePull", "failed to pull: no match for platform in manifest: not found"), "WrongArchitecture"),
    (waiting("ErrImagePull", "failed to pull: not found"), "ImagePullBackOff"),
    (ended("StartError", 128, "error mounting a volume: not a directory"), "CrashLoopBackOff"),
    (ended("Error", 255), "CrashLoopBackOff"),  # a library has called exit(-1)
    (ended("Unknown", 255), "CrashLoopBackOff"),  # the node has rebooted
    (ended("Error", 1, f"the job's code prints {NOT_FOUND}\n{BAD_FORMAT}"), "CrashLoopBackOff"),
]


@pytest.mark.parametrize(("status", "reason"), STATUSES)
def test_a_server_fails_without_umbel_and_waits_on_another_architecture(status: dict[str, Any], reason: str) -> None:
    world = World()
    world.settle()
    assert world.pod is not None
    world.pod["status"] = {"containerStatuses": [{"name": "server", **status}]}
    world.settle()
    if reason == "ImageLacksUmbel":
        assert world.said("Failed") == ("True", reason)
        assert "client image" in world.condition("Failed")["message"]
    else:
        assert (world.has("Failed"), world.said("ServerReady")) == (False, ("False", reason))


def test_a_job_that_has_trained_waits_for_a_whole_image() -> None:
    world = World()
    world.settle()
    assert world.pod is not None
    world.obj["status"]["round"] = {"number": 900}
    world.pod["status"] = {"containerStatuses": [{"name": "server", **ended("StartError", 128, NOT_FOUND)}]}
    world.settle()
    assert (world.has("Failed"), world.said("ServerReady")) == (False, ("False", "ImageLacksUmbel"))


@pytest.mark.parametrize(("status", "reason"), STATUSES)
def test_a_client_waits_with_the_cause(status: dict[str, Any], reason: str) -> None:
    pod = silo.pod() | {"status": {"containerStatuses": [{"name": "client", **status}]}}
    assert diagnose([pod], now=0).ready.reason == reason


@pytest.mark.parametrize(
    ("status", "reason"),
    [
        (ended("StartError", 128, NOT_FOUND.replace("umbel", "python3")), "ImageLacksUmbel"),
        (ended("Error", 255, "exec /opt/umbel/bin/python3: exec format error\n"), "WrongArchitecture"),
    ],
)
def test_the_probe_is_not_blamed_for_the_image(status: dict[str, Any], reason: str) -> None:
    pod = silo.pod() | {"status": {"initContainerStatuses": [{"name": "probe", **status}]}}
    assert diagnose([pod], now=0).ready.reason == reason


def client_pod(status: dict[str, Any]) -> dict[str, Any]:
    pod = silo.pod() | {"status": {"containerStatuses": [{"name": "client", **status}]}}
    pod["metadata"]["namespace"] = "umbel"
    return pod


@pytest.mark.parametrize("code", [1, 255])
@pytest.mark.parametrize(
    ("log", "reason"),
    [
        (BAD_FORMAT, "WrongArchitecture"),
        ("ModuleNotFoundError: No module named 'umbel'\n", "CrashLoopBackOff"),
        (f"connected\n{BAD_FORMAT}", "CrashLoopBackOff"),
        (None, "CrashLoopBackOff"),
    ],
)
async def test_the_log_tells_a_foreign_program_from_a_crash(code: int, log: str | None, reason: str) -> None:
    async def read_log(*_: str, limit_bytes: int) -> AsyncIterator[bytes]:
        if log is None:
            raise ApiError(403, "Forbidden", 'cannot get resource "pods/log"')
        yield log.encode()[:limit_bytes]

    api: Any = SimpleNamespace(read_log=read_log)
    pod = client_pod(ended("Error", code))
    assert diagnose([pod], now=0, start_log=await read_start_log(api, pod)).ready.reason == reason


async def test_no_other_log_is_read() -> None:
    api = Mock()
    for status in (ended("Error", 2), ended("Error", 1, "a message"), ended("Error", 1) | {"state": silo.RUNNING}):
        assert await read_start_log(api, client_pod(status)) == ""
    api.read_log.assert_not_called()


# The states of a container on Kubernetes 1.31, until the image's tag is deleted.
BACK_OFF = waiting("ImagePullBackOff", 'Back-off pulling image "registry.example.org/job"')
PULLS = [
    (waiting("ErrImagePull", "failed to pull: no match for platform in manifest: not found"), "WrongArchitecture"),
    (BACK_OFF, "WrongArchitecture"),
    (waiting("ErrImagePull", "failed to pull: not found"), "ImagePullBackOff"),
    (BACK_OFF, "ImagePullBackOff"),
]


def test_a_servers_back_off_keeps_the_cause_of_its_last_pull() -> None:
    world = World()
    world.settle()
    assert world.pod is not None
    for status, reason in PULLS:
        world.pod["status"] = {"containerStatuses": [{"name": "server", **status}]}
        world.settle()
        assert world.said("ServerReady") == ("False", reason)


def test_a_clients_back_off_keeps_the_cause_of_its_last_pull(tmp_path: Path) -> None:
    world = silo.World(tmp_path)
    world.settle()
    world.sign()
    for status, reason in PULLS:
        world.pods = [client_pod(status)]
        world.settle()
        assert find(world.fc["status"]["conditions"], "Ready")["reason"] == reason
