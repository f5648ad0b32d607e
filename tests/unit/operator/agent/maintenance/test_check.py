"""What `umbel agent check` reports about a silo with faults."""

import asyncio
import base64
import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest
from click.testing import CliRunner
from unit.operator.agent.silo import site_file
from unit.operator.api_fake import Api

from umbel_operator.agent.decisions.joining import HubMembership
from umbel_operator.agent.join import credentials
from umbel_operator.agent.loop import heartbeat
from umbel_operator.agent.maintenance import check
from umbel_operator.agent.values.identity import new_key
from umbel_operator.cli.agent import agent_check
from umbel_operator.cli.agent.agent_check import check_command
from umbel_operator.kube import FEDERATED_CLIENT, ApiError, Kube
from umbel_operator.kube.kubeconfig import Access, AccessError

HERE = "clients"
KUBECONFIG = credentials.written(Access("https://hub.example.org:6443", None, "t", namespace="umbel-silo-hospital-a"))
JOINS = ("hospital-a", "https://hub.example.org:8444", "umbel.local", "authorities", "key", "digest")
MEMBER = HubMembership(*JOINS, "certificate", KUBECONFIG)


def raising(error: Exception) -> Any:
    async def call(*_: object, **__: object) -> Any:
        raise error

    return call


def test_a_policy_that_allows_nothing_is_reported() -> None:
    assert check.policy(site_file()) == ("the policy", "")
    nothing = site_file(policy={"images": [], "requireDigest": True})
    assert check.policy(nothing)[1] == "allows no images; add patterns to policy.images"


# ---- the route to the hub, whose API is a mock

Storing = Callable[[str], check.CheckedAgent]


@pytest.fixture(params=["machine", "cluster"])
def storing(request: pytest.FixtureRequest, tmp_path: Path) -> Storing:
    def store(membership: str) -> check.CheckedAgent:
        if request.param == "machine":
            if membership:
                (tmp_path / "membership.json").write_text(membership)
            return check.CheckedAgent(site_file(), tmp_path, has_run=True)
        silo = Api()
        silo.put("Secret", "umbel-hub", HERE, data={"membership.json": base64.b64encode(membership.encode()).decode()})
        return check.CheckedAgent(site_file(), tmp_path, has_run=True, cluster=silo, namespace=HERE, secret="umbel-hub")

    return store


@pytest.fixture(autouse=True)
def hub(monkeypatch: pytest.MonkeyPatch) -> AsyncMock:
    made = AsyncMock()
    made.patch.return_value = beat(seconds_ago=0)
    monkeypatch.setattr(Kube, "list", made.list)
    monkeypatch.setattr(Kube, "patch", made.patch)
    return made


def beat(seconds_ago: float) -> dict[str, Any]:
    return heartbeat.lease("", "agent", "1", "process", [], time.time() - seconds_ago)


async def test_a_silo_that_works(storing: Storing, hub: AsyncMock) -> None:
    assert await check.route(storing(MEMBER.text())) == [("joining", ""), ("the hub", ""), ("the agent", "")]
    hub.list.assert_awaited_once_with(FEDERATED_CLIENT, "umbel-silo-hospital-a")


@pytest.mark.parametrize(
    ("membership", "words"),
    [
        ("", "has not joined the hub, or was removed"),
        (MEMBER.left().text(), "has not joined the hub, or was removed"),
        ("{", "not a valid membership record"),
        (MEMBER.text().replace("hospital-a", "other"), "belongs to silo other"),
    ],
    ids=["new", "removed", "damaged", "another silo"],
)
async def test_a_silo_that_is_no_member(storing: Storing, membership: str, words: str) -> None:
    ((step, fault),) = await check.route(storing(membership))
    assert step == "joining"
    assert words in fault


@pytest.mark.parametrize("error", [ApiError(401, "Unauthorized", "no"), AccessError("kubeconfig: is a folder")])
async def test_a_hub_that_does_not_answer(storing: Storing, hub: AsyncMock, error: Exception) -> None:
    hub.list.side_effect = error
    step, fault = (await check.route(storing(MEMBER.text())))[-1]
    assert step == "the hub"
    assert fault.startswith(f"https://hub.example.org:6443: {error}")


async def test_an_agent_that_the_hub_does_not_hear(storing: Storing, hub: AsyncMock) -> None:
    for lease, words in (
        (None, "has never received its heartbeat"),
        (beat(seconds_ago=60), "not received its heartbeat for"),
    ):
        hub.patch.return_value = lease
        assert words in dict(await check.route(storing(MEMBER.text())))["the agent"]


async def test_a_silo_that_was_added_by_hand(tmp_path: Path) -> None:
    file = tmp_path / "hub.kubeconfig"
    agent = check.CheckedAgent(site_file(), tmp_path, file)
    assert f"{file}: no such file" in dict(await check.route(agent))["the hub"]
    file.write_text(KUBECONFIG)
    assert await check.route(agent) == [("the hub", "")]


async def test_what_processes_need(tmp_path: Path) -> None:
    datasets = {"there": {"path": str(tmp_path)}, "gone": {"path": str(tmp_path / "gone")}}
    site = site_file(process={"python": str(tmp_path / "python")}, datasets=datasets)
    looks = await check.resources(check.CheckedAgent(site, tmp_path))
    assert [what for what, fault in looks if fault] == ["process.python", "the path of dataset gone"]


# ---- volumes


SITE = site_file(
    datasets={
        "bound": {"volumeClaim": "bound"},
        "named": {},
        "waits": {"volumeClaim": "waits"},
        "lost": {"volumeClaim": "lost"},
        "absent": {"volumeClaim": "absent"},
    }
)


async def test_volumes() -> None:
    silo = Api()
    for name, phase in (("bound", "Bound"), ("waits", "Pending"), ("lost", "Lost")):
        silo.put("PersistentVolumeClaim", name, HERE, status={"phase": phase})
    assert {look async for look in check.volumes(silo, HERE, SITE)} == {  # type: ignore[arg-type]
        ("the volume of dataset bound", ""),
        ("the volume of dataset waits (PersistentVolumeClaim waits is Pending, not Bound yet)", ""),
        ("the volume of dataset lost", "PersistentVolumeClaim lost has lost its volume"),
        ("the volume of dataset absent", f"there is no PersistentVolumeClaim absent in namespace {HERE}"),
    }


async def test_each_volume_that_cannot_be_read_is_reported() -> None:
    silo = Api()
    silo.get = raising(ApiError(403, "Forbidden", "no"))  # type: ignore[method-assign]
    found = [look async for look in check.volumes(silo, HERE, SITE)]  # type: ignore[arg-type]
    assert [fault for _, fault in found] == ["403 Forbidden: no"] * 4


@pytest.mark.parametrize(("scripts", "warns"), [("[]", True), ("[train.py *]", False)])
def test_a_site_file_that_refuses_every_script_gets_a_warning(tmp_path: Path, scripts: str, warns: bool) -> None:
    (tmp_path / "site.yaml").write_text(f"{{silo: only-a-file, policy: {{scripts: {scripts}}}}}")
    done = CliRunner().invoke(
        check_command, [f"--site={tmp_path}/site.yaml"], catch_exceptions=False, standalone_mode=False
    )
    assert (done.return_value, "refuses every job that is a script" in done.output) == (0, warns)


@pytest.mark.parametrize(("ready", "code"), [("True", 0), ("False", 1)])
def test_an_entrance_inside_the_cluster_is_not_called_from_outside(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, ready: str, code: int
) -> None:
    silo, labels = Api(), {"app.kubernetes.io/name": "umbel-agent"}
    membership = replace(MEMBER, url="wss://umbel-entrance.umbel-system.svc", key=new_key().decode())
    silo.put("Secret", "hub", HERE, data={"membership.json": base64.b64encode(membership.text().encode()).decode()})
    pod = {"spec": {"containers": [{"args": ["--hub-secret=hub"]}], "volumes": []}}
    silo.put("Deployment", "a-agent", HERE, labels=labels, spec={"selector": {"matchLabels": labels}, "template": pod})
    silo.put("Pod", "agent", HERE, labels=labels, status={"conditions": [{"type": "Ready", "status": ready}]})
    monkeypatch.setattr(agent_check, "with_cluster", lambda _, __, work, **___: asyncio.run(work(silo)))
    monkeypatch.setattr(check, "connection", raising(AssertionError("the entrance was called")))
    monkeypatch.setattr(check, "in_pod", lambda: False)
    (tmp_path / "site.yaml").write_text("{silo: hospital-a, policy: {images: ['*']}}")
    options = [f"--site={tmp_path}/site.yaml", f"--namespace={HERE}"]
    done = CliRunner().invoke(check_command, options, catch_exceptions=False, standalone_mode=False)
    assert "the hub: not checked from here" in done.stdout
    assert (done.return_value, "the agent: good" in done.stdout) == (code, not code)
