"""An edit of a job that has ended changes nothing, and the job says so."""

import copy
from typing import Any

import pytest
from manifests import silo_entries
from unit.operator.hub.world import SILOS, World, started

from umbel.manifest.changes import MUTABLE
from umbel_operator.cli.results import job_screen
from umbel_operator.hub.planning.late_edits import FIELDS

ROUNDS = {"total": 3, "updates": 3, "quorum": 3}
MORE_ROUNDS = {**ROUNDS, "total": 100}


def ended(outcome: str = "Complete", **spec: Any) -> World:
    world = started(**spec)
    world.serve(outcome, 3)
    world.settle()
    world.ends(0 if outcome == "Complete" else 1)
    world.settle()
    return world


def outcome_of(world: World) -> Any:
    """Returns the job's objects and its status, apart from the conditions that report an edit."""
    conditions = [
        (entry["type"], entry["status"], entry["reason"], entry["message"])
        for entry in world.status["conditions"]
        if entry["type"] not in ("SpecAccepted", "Stalled")
    ]
    status = {**world.status, "conditions": conditions, "observedGeneration": None}
    clients = {name: client["spec"] for name, client in world.clients.items()}
    return copy.deepcopy((status, world.objects, clients))


@pytest.mark.parametrize("outcome", ["Complete", "Failed"])
@pytest.mark.parametrize(
    ("edit", "field"),
    [
        ({"rounds": MORE_ROUNDS}, "rounds.total"),
        ({"rounds": {**ROUNDS, "timeoutSeconds": 7200}}, "rounds.timeoutSeconds"),
        ({"rounds": {**ROUNDS, "graceSeconds": 7}}, "rounds.graceSeconds"),
        ({"rounds": {**ROUNDS, "gatherSeconds": 7}}, "rounds.gatherSeconds"),
        ({"evaluation": {"timeoutSeconds": 7}}, "evaluation.timeoutSeconds"),
        ({"activeDeadlineSeconds": 999_999}, "activeDeadlineSeconds"),
        ({"model": {"output": {"uri": "s3://models/digits"}}}, "model.output"),
        ({"silos": silo_entries(SILOS[:3], "digits")}, "silos"),
    ],
)
def test_an_edit_is_reported_until_it_is_reverted(outcome: str, edit: dict[str, Any], field: str) -> None:
    world = ended(outcome)
    spec = world.obj["spec"]
    before = outcome_of(world)
    world.change(**edit)
    world.settle()
    advice = {
        "rounds.total": "or apply it as a new job with spec.continueFrom: digits",
        "model.output": "and download the model with `umbel model get digits`",
    }.get(field, "or apply it as a new job with spec.continueFrom: digits and a spec.rounds.total above 3")
    message = f"spec.{field}: the edit has no effect, because the job has ended; revert it, {advice}"
    assert world.said("SpecAccepted") == ("False", "JobEnded")
    assert world.condition("SpecAccepted")["message"] == message
    assert world.said("Stalled") == ("True", "JobEnded" if outcome == "Complete" else "Failed")
    assert [(event.type, event.message) for event in world.events if event.reason == "JobEnded"] == [
        ("Warning", message)
    ]
    assert f"warning  {message}" in job_screen.lines(world.obj)
    assert outcome_of(world) == before

    world.obj = {**world.obj, "spec": spec}
    world.change()
    world.settle()
    assert (world.has("SpecAccepted"), world.has("Stalled")) == (False, outcome == "Failed")
    assert outcome_of(world) == before


def test_an_analysis_is_not_advised_to_continue() -> None:
    analysis = {"columns": {"age": {}}, "steps": [{"describe": {}}]}
    world = ended(app={"image": "registry.example.org/analysis:1"}, rounds=None, analysis=analysis)
    world.change(activeDeadlineSeconds=999_999)
    world.settle()
    assert world.condition("SpecAccepted")["message"].endswith("or apply it as a new job with another name")


def test_a_job_without_a_round_is_not_advised_to_continue() -> None:
    world = started()
    world.serve("Failed")
    world.settle()
    world.change(rounds=MORE_ROUNDS)
    world.settle()
    assert world.condition("SpecAccepted")["message"].endswith("or apply it as a new job with another name")


def test_edits_that_do_not_concern_the_training_are_accepted() -> None:
    others = {
        "spec.suspend",
        "spec.approvalWaitSeconds",
        "spec.ttlSecondsAfterFinished",
        "spec.model.retain",
        "spec.server.expose.annotations",
        "spec.server.resources",
    }
    assert MUTABLE - set(FIELDS) == others, "decide whether a new mutable field belongs in FIELDS"
    output = {"output": {"uri": "s3://models/digits"}}
    world = ended(model=output)
    server = {"resources": {"limits": {"memory": "9Gi"}}, "expose": {"annotations": {"a": "b"}}}
    world.change(
        suspend=True,
        approvalWaitSeconds=5,
        ttlSecondsAfterFinished=9000,
        model={**output, "retain": False},
        server=server,
    )
    world.settle()
    assert not world.has("SpecAccepted")


def test_an_edit_that_the_server_has_missed_by_a_moment_is_reported() -> None:
    world = started()
    world.serve("Complete", 3)
    world.change(rounds=MORE_ROUNDS)
    world.settle()
    assert (world.said("SpecAccepted")[1], world.status["round"]["progress"]) == ("JobEnded", "3/3")


def test_an_edit_that_ends_the_job_has_had_its_effect() -> None:
    world = started(rounds=MORE_ROUNDS)
    world.change(rounds=ROUNDS)
    world.settle()
    world.serve("Complete", 3)
    world.settle()
    world.change(ttlSecondsAfterFinished=9000)
    world.settle()
    assert not world.has("SpecAccepted")


def test_a_default_that_a_new_release_has_changed_is_no_edit(monkeypatch: pytest.MonkeyPatch) -> None:
    world = ended()
    monkeypatch.setattr("umbel.manifest.resolve.EVALUATION_SECONDS", 12_345)
    monkeypatch.setattr("umbel.manifest.resolve.may_extend", lambda spec: False)
    world.settle()
    assert "12345" in world.one("ConfigMap")["data"]["job.json"]
    assert not world.has("SpecAccepted")


def test_an_edited_job_is_still_deleted_after_its_time_to_live() -> None:
    world = ended(ttlSecondsAfterFinished=30)
    world.change(rounds=MORE_ROUNDS)
    world.settle()
    world.now += 31
    assert world.plan().delete_job
