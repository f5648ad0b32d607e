"""What the hub decides from a report does not depend on the words of its messages, also behind the cache."""

import json
from typing import Any

import pytest

from umbel.job import JobError, Silo, parse
from umbel_operator.hub.cache.trim import trimmed
from umbel_operator.hub.observed import SiloState
from umbel_operator.hub.planning.participants import silo_statuses

from .world import federated_job, started

GPU = "nvidia.com/gpu"
WORDINGS = ("", "no room", "the node is full: not enough luck")


def decide(type_: str, reason: str, message: str, **values: Any) -> tuple[str, tuple[str, ...] | None]:
    """Returns the reason that the hub shows, and the resources by which it lets jobs take turns."""
    status = {"conditions": [{"type": type_, "status": "False", "reason": reason, "message": message}], **values}
    client = trimmed({"apiVersion": "", "kind": "FederatedClient", "metadata": {}, "status": status})
    listed = [Silo(name="a", dataset="data")]
    (silo,) = silo_statuses(listed, "default", {"a": SiloState("a", alive=True)}, {"a": client}, {}, ())
    return silo.reason, silo.lacks


@pytest.mark.parametrize("message", WORDINGS)
@pytest.mark.parametrize(
    ("type_", "reason", "values", "decided"),
    [
        ("Ready", "Unschedulable", {"lackingResources": ["cpu", GPU]}, ("Unschedulable", ("cpu", GPU))),
        ("Ready", "PodNotAdmitted", {"lackingResources": []}, ("PodNotAdmitted", ())),
        ("Ready", "Starting", {"exactReason": "TakingSnapshot"}, ("TakingSnapshot", ())),
        ("Accepted", "Denied", {"exactReason": "ChangesRequested"}, ("ChangesRequested", ())),
        ("Accepted", "Denied", {}, ("Denied", ())),
        ("Ready", "Starting", {"exactReason": "MoonIsFull", "later": 1}, ("MoonIsFull", ())),
        ("Ready", "Pending", {"lackingResources": 7}, ("MalformedReport", ())),
    ],
)
def test_only_the_values_decide(type_: str, reason: str, values: dict[str, Any], decided: object, message: str) -> None:
    assert decide(type_, reason, message, **values) == decided


def test_an_older_agent_says_it_in_words() -> None:  # compat(0.11)
    message = f"the pod cannot be scheduled on any of the silo's nodes: not enough cpu, {GPU}"
    assert decide("Ready", "Unschedulable", message) == ("Unschedulable", ("cpu", GPU))
    assert decide("Ready", "Starting", "the silo takes a snapshot of its data") == ("TakingSnapshot", ())


def test_a_servers_last_message_is_no_warning() -> None:
    world = started()
    world.serve("Complete", rounds=3, reason="AllRoundsCommitted", message="but no silo has changed the model: no")
    world.settle()
    assert world.said("Complete") == ("True", "AllRoundsCommitted")
    assert "endWarnings" not in world.status


def test_a_manifests_error_lists_its_unknown_fields() -> None:
    with pytest.raises(JobError) as raised:
        parse(federated_job(rounds={"total": -1, "tempo": "later"}))
    assert raised.value.unknown_fields == ["spec.rounds.tempo"]


@pytest.mark.parametrize("message", ["spec.a: no such thing", "spec.b: unknown field"])
@pytest.mark.parametrize(("unknown", "reason"), [(["spec.a"], "VersionMismatch"), ([], "CrashLoopBackOff")])
def test_only_unknown_fields_make_an_image_too_old(message: str, unknown: list[str], reason: str) -> None:
    world = started()
    world.ends(2, f"umbel-values: {json.dumps({'unknownFields': unknown})}\numbel: {message}")
    world.settle()
    assert world.said("ServerReady") == ("False", reason)
