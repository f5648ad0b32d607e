"""The hub's `commonLabels` reach a running job's objects without restarting its server, and change nothing else."""

import json
from dataclasses import replace
from typing import Any

import pytest

from umbel_operator.api import common_labels, names

from .world import World

APP = {"client": "digits.client:app", "image": "registry.example.org/digits:1"}
TEAM = {"team": "ml"}
CHANGES = pytest.mark.parametrize(
    ("before", "after"),
    [({}, TEAM), (TEAM, TEAM), ({"team": "earlier"}, TEAM), (TEAM, {})],
    ids=["added", "kept", "changed", "removed"],
)


def running_job(labels: dict[str, str], **spec: Any) -> World:
    world = World(**spec)
    world.common_labels = labels
    world.settle()
    world.serve()
    world.settle()
    return world


@pytest.mark.parametrize("trimmed", [False, True])
@CHANGES
def test_only_the_server_pod_keeps_its_labels_until_it_next_starts(
    before: dict[str, str], after: dict[str, str], trimmed: bool
) -> None:
    world = running_job(before)
    spec = world.one("StatefulSet")["spec"]
    world.keeps_little = trimmed
    world.common_labels = after
    world.settle()
    assert world.one("StatefulSet")["spec"] == spec
    objects = (*world.objects.values(), *world.clients.values())
    assert {obj["metadata"]["labels"].get("team") for obj in objects} == {after.get("team")}

    world.pod = None
    world.settle()
    restarted = world.one("StatefulSet")["spec"]
    assert restarted["template"]["metadata"]["labels"].get("team") == after.get("team")
    assert restarted["selector"] == spec["selector"]


@CHANGES
def test_an_immutable_field_stays_while_the_labels_change(before: dict[str, str], after: dict[str, str]) -> None:
    world = running_job(before, app={**APP, "config": {"lr": 1}})
    world.common_labels = after
    world.change(app={**APP, "config": {"lr": 2}})
    world.settle()
    assert json.loads(world.one("ConfigMap")["data"]["job.json"])["spec"]["app"]["config"] == {"lr": 1}
    assert world.said("SpecAccepted") == ("False", "InvalidSpec")


def test_the_digests_are_those_of_a_release_that_knows_no_labels() -> None:
    """After a rollback, that release then trusts the ConfigMap, and does not restart the server."""

    def digests(world: World) -> list[str]:
        # The volume has the labels for `umbel model` in an annotation of its own.
        objects = [obj for obj in world.objects.values() if obj["kind"] != "PersistentVolumeClaim"]
        return [obj["metadata"]["annotations"][names.DIGEST] for obj in (*objects, *world.clients.values())]

    assert digests(running_job(TEAM)) == digests(running_job({}))


def test_labels_cause_no_further_writes() -> None:
    counts = []
    for labels in ({}, TEAM):
        world = World()
        world.common_labels = labels
        counts.append([len(world.one_pass().actions) for _ in range(6)])
    assert counts[0] == counts[1]
    assert counts[1][0] > 0 == counts[1][-1]


@pytest.mark.parametrize(("text", "labels"), [('{"team": "ml"}', TEAM), ("team=ml", {}), ("", {}), ("[]", {})])
def test_a_damaged_annotation_has_no_labels(text: str, labels: dict[str, str]) -> None:
    assert common_labels.from_annotation({"metadata": {"annotations": {common_labels.ANNOTATION: text}}}) == labels


@pytest.mark.parametrize(
    ("keys", "own", "expected"),
    [((), {"team": "ai"}, "ml"), (("team",), {"team": "ai", "other": "x"}, "ai"), (("team",), {}, "ml")],
    ids=["key not listed", "own label", "no own label"],
)
def test_a_job_passes_on_only_the_listed_labels_and_only_in_its_namespace(
    keys: tuple[str, ...], own: dict[str, str], expected: str
) -> None:
    world = World()
    world.common_labels = TEAM
    world.settings = replace(world.settings, job_labels=keys)
    world.obj["metadata"]["labels"] = own
    world.settle()
    pod = world.one("StatefulSet")["spec"]["template"]
    for obj in (*world.objects.values(), pod):
        assert obj["metadata"]["labels"]["team"] == expected
        assert "other" not in obj["metadata"]["labels"]
    (volume,) = (obj for obj in world.objects.values() if obj["kind"] == "PersistentVolumeClaim")
    reader = json.loads(volume["metadata"]["annotations"][names.READER])
    assert reader["labels"] == {"team": expected}
    assert {client["metadata"]["labels"]["team"] for client in world.clients.values()} == {"ml"}


def test_a_change_of_the_jobs_own_label_does_not_restart_its_server() -> None:
    world = running_job(TEAM)
    spec = world.one("StatefulSet")["spec"]
    world.settings = replace(world.settings, job_labels=("team",))
    world.obj["metadata"]["labels"] = {"team": "ai"}
    world.settle()
    assert world.one("StatefulSet")["metadata"]["labels"]["team"] == "ai"
    assert world.one("StatefulSet")["spec"] == spec
