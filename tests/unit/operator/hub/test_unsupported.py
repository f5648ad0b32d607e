"""Which agents and jobs `umbel hub status` and `umbel hub check` list before an upgrade."""

import json
from collections.abc import AsyncIterator
from typing import Any

from umbel_operator.cli import overview
from umbel_operator.hub.check import check_from_outside
from umbel_operator.hub.unsupported import check_versions
from umbel_operator.kube import ApiError, Kind

TRAINS = {"type": "Progressing", "status": "True", "reason": "Training", "message": ""}
COMPLETE = {"type": "Complete", "status": "True", "reason": "Done", "lastTransitionTime": "2027-01-01T00:00:00Z"}
REFUSED = {"type": "ServerReady", "status": "False", "reason": "VersionMismatch", "message": "its image is old"}
LOGS = {"old": "0.10.0", "old-private": "0.10.0", "ended": "0.10.0", "same": "0.11.1", "newer": "0.12.0"}
AGENTS = {"a": "0.10.0", "b": "0.11.3", "c": "0.12.0"}
PRIVATE: dict[str, Any] = {"privacy": {"differentialPrivacy": {"unit": "Example", "epsilon": 8}}}
ANALYSIS: dict[str, Any] = {"analysis": {"steps": [{"describe": {}}]}}
FINISH = "a new job cannot continue it, so finish it before you upgrade the hub, even if it is suspended"
EXPECTED = [
    "the agent of a has Umbel 0.10.0, and needs 0.11 or newer",
    "the agent of c has Umbel 0.12.0, and needs a hub of 0.12 or newer, but the hub has 0.11.0",
    "the image of job team/old has Umbel 0.10.0, and needs 0.11 or newer",
    "the image of job team/newer has Umbel 0.12.0, and needs a hub of 0.12 or newer, but the hub has 0.11.0",
    "job team/refused: VersionMismatch: its image is old",
    f"the image of job team/old-private has Umbel 0.10.0, and needs 0.11 or newer; {FINISH}",
    f"job team/suspended-private began before Umbel 0.11, so its image is probably too old; {FINISH}",
    f"job team/suspended-analysis began before Umbel 0.11, so its image is probably too old; {FINISH}",
]


def job(name: str, condition: dict[str, str] = TRAINS, defaults: str = "0.5", **spec: Any) -> dict[str, Any]:
    """The defaults 0.5 are those of a job that began under 0.5 to 0.10."""
    return {
        "metadata": {"name": name, "namespace": "team"},
        "spec": spec,
        "status": {"conditions": [condition], "defaults": defaults},
    }


SILOS = [{"metadata": {"name": name}, "status": {"agentVersion": version}} for name, version in AGENTS.items()]
SILOS.append({"metadata": {"name": "never-seen"}})
JOBS = [
    job("old"),
    job("ended", COMPLETE, **PRIVATE),
    job("same", **PRIVATE),
    job("newer", **PRIVATE),
    job("refused", REFUSED),
    job("old-private", **PRIVATE),
    job("suspended"),
    job("suspended-private", **PRIVATE),
    job("suspended-analysis", **ANALYSIS),
    job("new-and-suspended", defaults="0.11", **PRIVATE),
]


class Hub:
    """A hub of 0.11.0. Reading a log needs a kubelet, which the tests with a real API server lack."""

    async def list(self, kind: Kind, *_: Any, **__: Any) -> Any:
        operator = {"metadata": {"labels": {"app.kubernetes.io/version": "0.11.0"}}}
        return {"Deployment": [operator], "Silo": SILOS, "FederatedJob": JOBS}.get(kind.kind, [])

    async def get(self, *_: Any) -> None:
        return None

    async def read_log(self, pod: str, container: str, namespace: str, *, limit_bytes: int) -> AsyncIterator[bytes]:
        version = LOGS.get(pod.removesuffix("-server-0"))
        if version is None:
            raise ApiError(404, "NotFound", f"pods {pod} not found")
        yield b"printed by the job's code \xff\n[1]\n"
        yield json.dumps({"event": "starting", "epoch": 1, "version": version}).encode() + b'\n{"event": "cut'


async def test_status_lists_what_is_too_old_or_newer_than_the_hub() -> None:
    hub: Any = Hub()
    report = await check_versions(hub, "umbel-system", SILOS, JOBS)
    lines = list(overview.lines(overview.HubState(0.0, 0.0, None, "", "", [], JOBS, report)))
    assert [line.removeprefix("warning    ") for line in lines if line.startswith("warning")] == EXPECTED
    assert "versions   not checked for lack of a server's log: team/suspended" in lines


async def test_check_lists_the_same() -> None:
    hub: Any = Hub()
    faults = {subject: fault async for subject, fault in check_from_outside(hub, "umbel-system")}
    unknown = "not checked for lack of a server's log: team/suspended"
    assert faults["the versions of agents and jobs"] == "; ".join([*EXPECTED, unknown])


async def test_status_needs_no_permission_to_list_deployments() -> None:
    class Restricted(Hub):
        async def list(self, kind: Kind, *_: Any, **__: Any) -> Any:
            if kind.kind == "Deployment":
                raise ApiError(403, "Forbidden", "deployments.apps is forbidden")
            return await super().list(kind)

        def now(self) -> float:
            return 0.0

    hub: Any = Restricted()
    lines = list(overview.lines(await overview.read_state(hub, "umbel-system")))
    assert f"warning    {EXPECTED[0]}" in lines
    assert "versions   not checked against the hub's version, for lack of permission to list its Deployments" in lines
