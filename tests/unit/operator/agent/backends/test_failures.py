"""What the agent tells the hub about a client that gives up or is killed for its memory, in each backend."""

import json
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from unit.operator.agent.bench import Bench, Machine, Queue
from unit.operator.agent.silo import RUNNING, World, client, ended, pod, site_file

from umbel_operator.agent.decisions import client_variables
from umbel_operator.agent.decisions.reconcile import RECOVERED_SECONDS, _failure_to_report
from umbel_operator.agent.settings.site import SiteFile
from umbel_operator.agent.values.managed_client import not_ready
from umbel_operator.agent.values.plan import Draft

KEY_ERROR = {"reason": "Code", "exception": "KeyError in client.py, line 12"}
MESSAGE = json.dumps({"failure": KEY_ERROR})
WAITING = {"waiting": {"reason": "CrashLoopBackOff"}}


def sharing(site: SiteFile) -> SiteFile:
    return site.model_copy(update={"policy": site.policy.model_copy(update={"share_exceptions": True})})


@pytest.fixture
def world(tmp_path: Path) -> World:
    made = World(tmp_path)
    made.settle()
    made.sign()
    made.settle()
    return made


@pytest.mark.parametrize("shares", [False, True])
def test_a_pod_whose_code_fails(world: World, shares: bool) -> None:
    """The user's code can write the message, so the agent applies the site's setting itself."""
    world.site = sharing(world.site) if shares else world.site
    world.pods = [pod(state=WAITING, last=ended(2, MESSAGE))]
    world.settle()
    assert world.said("Ready") == ("False", "CodeFailed")
    assert world.fc["status"]["failure"] == (KEY_ERROR if shares else {"reason": "Code"})
    assert ("UMBEL_SHARE_EXCEPTIONS" in json.dumps(world.one("Deployment"))) == shares
    world.pods = [pod(state=RUNNING)]
    world.settle()
    assert "failure" not in world.fc["status"]


def test_a_failure_outlives_the_job(world: World) -> None:
    world.pods = [pod(state=WAITING, last=ended(137, reason="OOMKilled"))]
    world.settle()
    world.change(desiredState="Finished")
    world.pods = []
    world.settle()
    assert world.fc["status"]["failure"] == {"reason": "Memory"}


@pytest.mark.parametrize("message", ["", "patient", '{"failure": 3}', '{"failure": {"reason": "patient"}}', "[" * 4000])
def test_a_message_without_a_failure_is_a_refusal(world: World, message: str) -> None:
    world.pods = [pod(state=WAITING, last=ended(2, message))]
    world.settle()
    assert (world.said("Ready"), "failure" in world.fc["status"]) == (("False", "Refused"), False)


def test_no_exception_is_shared_under_differential_privacy(monkeypatch: pytest.MonkeyPatch) -> None:
    site = sharing(site_file())
    assert client_variables.shares_exceptions(client(), site)
    monkeypatch.setattr(client_variables.job_terms, "read", lambda _: SimpleNamespace(noise=object()))
    assert not client_variables.shares_exceptions(replace(client(), terms="{}"), site)


def begun(bench: Any) -> Any:
    bench.site = sharing(bench.site)
    bench.one_pass()
    bench.one_pass()
    bench.sign()
    for _ in range(3):
        bench.one_pass()
    return bench


def give_up(bench: Bench) -> None:
    bench.folders = {folder: replace(kept, gave_up=MESSAGE) for folder, kept in bench.folders.items()}


def test_a_process_whose_code_fails_is_reported_once(tmp_path: Path) -> None:
    machine = begun(Machine(tmp_path))
    give_up(machine)
    machine.end(machine.alive[0], 2)
    machine.one_pass()
    assert (machine.said("Ready"), machine.fc["status"]["failure"]) == (("False", "CodeFailed"), KEY_ERROR)
    assert machine.plan().status is None


def test_a_process_that_was_killed_has_to_run_for_a_while(tmp_path: Path) -> None:
    machine = begun(Machine(tmp_path))
    machine.end(machine.alive[0], 137)
    for _ in range(4):
        machine.one_pass()
        machine.now += 20
    assert (machine.said("Ready"), machine.fc["status"]["failure"]) == (("True", "Running"), {"reason": "Memory"})
    machine.now += RECOVERED_SECONDS
    machine.one_pass()
    assert "failure" not in machine.fc["status"]


@pytest.mark.parametrize(("reason", "stays"), [("Preempted", False), ("Paused", False), ("Queued", True)])
def test_a_lack_of_memory_is_forgotten_once_a_client_has_ended_in_order(reason: str, stays: bool) -> None:
    killed_before = replace(client(), status={"failure": {"reason": "Memory"}})
    assert (_failure_to_report(killed_before, not_ready(reason, ""), 0.0, Draft()) is not None) is stays


@pytest.mark.parametrize(
    ("state", "code", "reason", "failure"),
    [
        ("FAILED", 2, "CodeFailed", KEY_ERROR),
        ("OUT_OF_MEMORY", 0, "OutOfMemory", {"reason": "Memory"}),
        ("NODE_FAIL", 0, "NodeFailed", None),
    ],
)
def test_a_slurm_job_that_has_ended(tmp_path: Path, state: str, code: int, reason: str, failure: object) -> None:
    queue = begun(Queue(tmp_path))
    give_up(queue)
    queue.become(queue.jobs[0].id, state, exit_code=code, reason="")
    queue.one_pass()
    assert (queue.said("Ready"), queue.fc["status"].get("failure")) == (("False", reason), failure)
