"""Parts of different versions make a job wait, and never fail it."""

import json
import math
from pathlib import Path
from typing import Any

import pytest
from commands import umbel

from umbel.common.contracts.releases import OLDEST_SUPPORTED, minor_release
from umbel_operator.cli.results import job_screen

from .world import SETTINGS, SILOS, World, record, started


def test_a_new_job_waits_for_an_operator_that_knows_its_fields() -> None:
    world = World(later=1)
    world.settle()
    assert world.said("Progressing") == ("False", "VersionMismatch")
    assert "does not know spec.later;" in world.condition("Progressing")["message"]
    assert (world.has("Failed"), world.kinds()) == (False, [])
    del world.obj["spec"]["later"]  # stands for the upgrade
    world.settle()
    assert (world.replicas, world.has("SpecAccepted")) == (1, False)


def test_a_running_job_goes_on_when_newer_definitions_add_a_default() -> None:
    world = started()
    world.change(later=1)
    world.settle()
    assert world.said("SpecAccepted") == ("False", "VersionMismatch")
    assert (world.replicas, world.said("Progressing")) == (1, ("True", "Training"))


def test_a_malformed_answer_is_reported_and_loses_no_round() -> None:
    world = started()
    world.serve(rounds=2)
    world.settle()
    world.server, world.silent_since, world.malformed = None, world.now, "history.0.round: Field required"
    world.settle()
    assert world.said("ServerReady") == ("False", "MalformedStatus")
    assert "history.0.round" in world.condition("ServerReady")["message"]
    assert (world.status["round"]["number"], world.has("Failed"), world.replicas) == (2, False, 1)
    assert [event.type for event in world.events if event.reason == "MalformedStatus"] == ["Warning"]
    world.now += 1e7
    world.settle()
    assert world.said("Failed") == ("True", "DeadlineExceeded")
    assert "history.0.round" in world.condition("Failed")["message"]


@pytest.mark.parametrize("invalid", [{"train": {"loss": None}}, {"updateNorm": math.inf}, {"bytesUp": 10**30}])
def test_an_invalid_result_does_not_hide_the_jobs_end_or_its_model(invalid: dict[str, Any]) -> None:
    world = started()
    world.serve("Complete", rounds=1, history=[record(1, **invalid)])
    world.settle()
    assert (world.said("Complete")[0], world.status["model"]["round"]) == ("True", 1)
    assert world.said("TrainingWarning") == ("True", "MalformedStatus")
    (stored,) = json.loads(json.dumps(world.status["history"], allow_nan=False))
    assert stored["bytesUp"] < 2**63


def test_a_new_job_with_an_old_image_holds_no_pods_and_waits() -> None:
    world = World()
    world.settle()
    world.ends(2, "umbel: defaults: unknown field; leave it out")
    world.settle()
    world.now += 365 * 86_400
    world.settle()
    assert (world.replicas, set(world.desired().values())) == (0, {"Suspended"})
    assert world.said("ServerReady") == world.said("Progressing") == ("False", "VersionMismatch")
    assert "older than 0.12, which a new job needs" in world.condition("Progressing")["message"]
    assert not world.has("Failed")


def test_an_image_that_is_too_old_for_an_edit_is_named() -> None:
    world = started()
    world.serve(rounds=2)
    world.settle()
    for restarts in range(5):
        world.ends(2, "umbel: spec.rounds.mode: unknown field; leave it out", restarts)
        world.settle()
    assert world.said("ServerReady") == world.said("Progressing") == ("False", "VersionMismatch")
    assert "spec.app.image is older than the hub" in world.condition("ServerReady")["message"]
    assert (world.replicas, world.has("Failed")) == (1, False)


def test_the_window_is_one_minor_release_wide() -> None:
    major, minor = minor_release(SETTINGS.version)
    assert minor_release(OLDEST_SUPPORTED) == (major, minor - 1)


@pytest.mark.parametrize(
    ("version", "needs"), [("0.10.0", "0.11 or newer"), ("what", "0.11 or newer"), ("7.1.2", "a hub of 7.1 or newer")]
)
def test_an_agent_outside_the_window_gets_no_client(version: str, needs: str) -> None:
    world = World()
    world.silo("hospital-d", version=version)
    world.settle()
    assert set(world.desired()) == set(SILOS[:3])
    message = world.condition("SilosReady")["message"]
    assert message.startswith(f"hospital-d: VersionMismatch (its agent has Umbel {version}, and needs {needs}")


@pytest.mark.parametrize("version", ["0.11.0", SETTINGS.version, "{}.{}.99".format(*minor_release(SETTINGS.version))])
def test_a_refused_agent_keeps_its_client_and_returns_with_a_supported_release(version: str) -> None:
    world = started()
    world.silo("hospital-d", version="0.10.0")
    world.settle()
    assert world.instructions is not None
    assert (world.desired()["hospital-d"], world.instructions.members) == ("Suspended", set(SILOS[:3]))
    world.silo("hospital-d", version=version)
    world.settle()
    assert (world.desired()["hospital-d"], world.instructions.members) == ("Running", set(SILOS))
    assert world.deleted == []


def with_old_server() -> World:
    """Returns a job that has trained two rounds before the hub's upgrade."""
    world = started()
    world.instructions = None
    world.events.clear()
    world.serve(rounds=2, version="0.10 or older")
    world.settle()
    return world


def test_an_old_server_is_stopped_and_its_job_waits_beyond_its_deadline() -> None:
    world = with_old_server()
    world.now += 10 * 365 * 86_400
    world.settle()
    assert (world.replicas, set(world.desired().values()), world.instructions) == (0, {"Suspended"}, None)
    assert world.said("Progressing") == world.said("ServerReady") == ("False", "VersionMismatch")
    assert (world.status["round"]["number"], world.deleted, world.has("Failed")) == (2, [], False)
    (warning,) = [event.message for event in world.events if event.type == "Warning"]
    assert warning.startswith("the server in spec.app.image has Umbel 0.10 or older, and needs 0.11 or newer;")


@pytest.mark.parametrize(("version", "reason"), [("0.11.0", "Training"), ("0.10 or older", "VersionMismatch")])
def test_a_refused_server_is_asked_again_after_a_suspension(version: str, reason: str) -> None:
    world = with_old_server()
    for suspend in (True, False):
        world.change(suspend=suspend)
        world.settle()
    world.serve(rounds=2, epoch=2, version=version)
    world.settle()
    assert world.said("Progressing")[1] == reason


def test_an_old_server_that_has_completed_its_job_is_not_refused() -> None:
    world = started()
    world.serve("Complete", rounds=3, version="0.10 or older")
    world.settle()
    assert world.said("Complete")[0] == "True"
    assert world.said("Progressing") == ("False", "Complete")


@pytest.mark.parametrize(("program", "option"), [("hub", "--kubeconfig"), ("agent", "--site")])
def test_a_program_does_not_start_under_a_newer_chart(program: str, option: str, tmp_path: Path) -> None:
    words = (program, "run", option, tmp_path / "missing")
    assert "the chart has version 10.0.0" in umbel(*words, "--chart-version=10.0.0", fails=True)
    assert str(tmp_path / "missing") in umbel(*words, "--chart-version=0.2.9", fails=True)


def test_a_job_that_began_under_a_newer_hub_is_left_as_it_is() -> None:
    world = started()
    own_defaults = world.status["defaults"]
    world.obj["status"]["defaults"] = "7.1"  # stands for a rollback
    manifest = world.one("ConfigMap")["data"]
    world.settle()
    assert world.said("Progressing") == world.said("SpecAccepted") == ("False", "VersionMismatch")
    assert world.condition("Progressing")["message"].startswith("the job has Umbel 7.1, and needs a hub of 7.1")
    assert (world.one("ConfigMap")["data"], world.status["defaults"], world.deleted) == (manifest, "7.1", [])
    world.obj["status"]["defaults"] = own_defaults
    world.settle()
    assert (world.said("Progressing"), world.has("SpecAccepted")) == (("True", "Training"), False)


@pytest.mark.parametrize(
    ("spec", "can_continue"),
    [
        ({}, True),
        ({"privacy": {"differentialPrivacy": {"unit": "Example", "epsilon": 8, "delta": 1e-5, "clip": 1}}}, False),
    ],
)
def test_a_refused_job_is_told_to_continue_only_if_it_can(spec: dict[str, Any], can_continue: bool) -> None:
    world = started(**spec)
    world.serve(rounds=2, version="0.10 or older")
    world.settle()
    screen = "\n".join(job_screen.lines(world.obj, now=world.now))
    assert "needs 0.11 or newer" in screen
    assert ("continueFrom" in screen) == can_continue
