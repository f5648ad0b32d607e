"""The silos that a job needs: test silos are not among them, and a preparation needs all the others."""

from dataclasses import replace
from typing import Any

import pytest

from umbel_operator.cli.results import job_screen
from umbel_operator.hub.job_queue import ANYTHING, STALL_SECONDS, JobQueue, Request, Turn
from umbel_operator.hub.reconcile import reconcile

from .world import SETTINGS, SILOS, UID, World

FIRST, LAST = SILOS[0], SILOS[-1]
PREPARED = {"data": {"features": ["age"]}, "prepare": {"scaling": True}}
TESTED = {
    "silos": [{"name": name, "dataset": "digits", "role": "Evaluate" if name == LAST else "Train"} for name in SILOS],
    "results": {"bySilo": True},
}


def gathering(answers: dict[str, str], reason: str = "QuorumNotConnected", **spec: Any) -> World:
    """Returns a job with a quorum of three, whose server has started once."""
    world = World(**spec)
    world.answers, world.signs = answers, True
    world.settle()
    world.serve("Gathering", reason=reason, **({"preparing": True} if "prepare" in spec else {}))
    world.settle()
    return world


@pytest.mark.parametrize(("spec", "enough"), [({}, True), (TESTED, False), (PREPARED, False)])
def test_three_running_clients_are_not_always_enough(spec: dict[str, Any], enough: bool) -> None:
    world = gathering({}, **spec)
    client = next(client for client in world.clients.values() if client["spec"]["silo"] == FIRST)
    client["status"]["conditions"][1] |= {"status": "False", "reason": "Queued"}
    assert world.one_pass().turn.request.queued != enough
    assert ("enough clients run" in world.condition("Progressing")["message"]) == enough
    client["status"]["conditions"][1] |= {"reason": "CrashLooping"}
    assert world.one_pass().turn.request.loading == enough


@pytest.mark.parametrize(("denials", "lacks_members"), [(0, False), (1, False), (2, True)])
def test_a_job_lacks_members_only_below_its_quorum(denials: int, lacks_members: bool) -> None:
    world = gathering(dict.fromkeys(SILOS[:denials], "Denied"))
    assert world.one_pass().turn.request.lacks_members == lacks_members


def test_a_stalled_job_keeps_its_clients_if_no_other_job_waits() -> None:
    world = gathering({})
    observed = replace(world.observed(), queue=JobQueue({UID: world.plan().turn}))
    assert reconcile(world.obj, observed, SETTINGS, world.now + STALL_SECONDS + 1).turn.stage == "Admitted"


@pytest.mark.parametrize(("reason", "stage"), [("Preparing", "Admitted"), ("QuorumNotConnected", "Waiting")])
def test_a_long_preparation_does_not_step_back_for_another_job(reason: str, stage: str) -> None:
    world, needs = gathering({}, reason, **PREPARED), {FIRST: frozenset({ANYTHING})}
    other = Turn(Request("other", (world.now + 1, "default", "other"), needs, lacks=needs), "Blocked")
    observed = replace(world.observed(), queue=JobQueue({UID: world.plan().turn, "other": other}))
    assert reconcile(world.obj, observed, SETTINGS, world.now + STALL_SECONDS + 1).turn.stage == stage


@pytest.mark.parametrize("others", [{}, {LAST: "ApprovalPending"}])
def test_a_denial_fails_a_preparation(others: dict[str, str]) -> None:
    world = gathering({FIRST: "Denied", **others}, **PREPARED)
    assert world.said("Failed") == ("True", "PreparationFailed")
    assert f"denied in {FIRST}" in world.condition("Failed")["message"]
    assert (world.replicas, "Running" in world.desired().values()) == (0, False)


def test_a_preparation_says_how_an_earlier_denial_is_lifted() -> None:
    message = gathering({FIRST: "DeniedEarlier"}, **PREPARED).condition("Failed")["message"]
    assert f"an earlier version of the job was denied in {FIRST}" in message
    assert "`umbel agent deny --until-changed`" in message


def test_a_preparation_that_a_change_request_ends_names_the_next_command() -> None:
    world = gathering({FIRST: "ChangesRequested"}, **PREPARED)
    assert f"changes were requested in {FIRST}" in world.condition("Failed")["message"]
    assert job_screen.choose_advice(world.obj).endswith("`umbel submit FOLDER --replace`")


def test_a_denial_ends_a_preparation_that_waits_for_approvals() -> None:
    world = gathering({FIRST: "ApprovalPending", LAST: "ApprovalPending"}, **PREPARED)
    world.answers[FIRST] = "Denied"
    world.settle()
    world.serve("Gathering", reason="WaitingForMemberList", preparing=True)
    world.settle()
    assert world.said("Failed") == ("True", "PreparationFailed")


def test_a_job_goes_on_without_a_test_silo_and_after_its_preparation() -> None:
    assert not gathering({LAST: "Denied"}, **PREPARED, **TESTED).has("Failed")
    world = gathering({}, "Preparing", **PREPARED)
    world.serve("Training")
    world.answers[FIRST] = "Denied"
    world.settle()
    assert world.said("Progressing") == ("True", "Training")


def test_a_preparation_waits_for_every_approval_without_using_up_its_deadline() -> None:
    world = gathering({FIRST: "ApprovalPending"}, **PREPARED)
    world.now += 30 * 86_400
    world.settle()
    assert world.said("Progressing") == ("True", "WaitingForApproval")
    assert "spec.prepare needs 4 silos, and 3 have approved" in world.condition("Progressing")["message"]
