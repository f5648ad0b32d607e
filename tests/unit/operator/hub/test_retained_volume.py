"""A job continues from the volume that a deleted job has left."""

from typing import Any

import pytest
from unit.operator.hub.continuing_job import Later

from umbel_operator.hub.observed import RetainedVolume
from umbel_operator.hub.planning.earlier_job import newest_volume


def claim(uid: str, created: int = 1, **annotations: str) -> dict[str, Any]:
    return {
        "name": f"before-model-{uid}",
        "creationTimestamp": day(created),
        "labels": {"umbel.dev/job-uid": uid},
        "annotations": {f"umbel.dev/{name}": value for name, value in annotations.items()},
    }


def day(number: int) -> str:
    return f"2027-01-{number:02d}T00:00:00Z"


def after_deletion(retained: RetainedVolume) -> Later:
    world = Later()
    world.earlier = None
    world.retained = retained
    world.settle()
    return world


@pytest.mark.parametrize(
    ("claims", "chosen"),
    [
        ([claim("new", 2), claim("old", 1)], "new"),
        ([claim("old", 1, untrained="false"), claim("new", 2, untrained="true")], "old"),
        ([claim("new", 1, untrained="true")], None),
        ([claim("old", 1), {**claim("new", 2), "deletionTimestamp": day(3)}], "new"),
        ([claim("old", 1, deleted=day(2)), claim("new", 2)], "new"),
        # A restore from a backup has created the claims in another order.
        ([claim("old", 9, deleted=day(2)), claim("new", 8, deleted=day(4))], "new"),
        # Somebody has copied a claim with its labels.
        ([claim("old", 1), {**claim("old", 2), "name": "copy"}], "old"),
    ],
)
def test_the_newest_volume_that_may_have_a_model_is_chosen(claims: list[Any], chosen: str | None) -> None:
    found = newest_volume("before", claims)
    assert (found and found["name"]) == (chosen and f"before-model-{chosen}")


@pytest.mark.parametrize(
    ("retained", "message"),
    [
        (RetainedVolume(), "has no job before and no volume with its model; check the name with `umbel model list`"),
        (
            RetainedVolume(claim("old"), "Pod before-server-0"),
            "still in use; if this persists, delete Pod before-server",
        ),
    ],
)
def test_the_job_waits_with_a_reason_and_then_keeps_the_volume_that_it_found(
    retained: RetainedVolume, message: str
) -> None:
    world = after_deletion(retained)
    assert (world.said("Progressing")[1], world.kinds()) == ("WaitingForEarlierJob", [])
    assert message in world.condition("Progressing")["message"]
    for uid in ("old", "new"):
        world.retained = RetainedVolume(claim(uid))
        world.settle()
        assert world.status["continues"] == {"name": "before", "uid": "old"}
        assert world.claims == ["digits-model-0f3c2a9e", "before-model-old"]
        assert [client["spec"]["continues"]["uid"] for client in world.clients.values()] == 4 * ["old"]


def test_a_volume_that_is_being_deleted_fails_the_job() -> None:
    world = after_deletion(RetainedVolume({**claim("old"), "deletionTimestamp": day(2)}))
    assert "volume before-model-old of the deleted job before is being deleted" in world.condition("Failed")["message"]
    assert not world.kinds()


def after_waiting_for_a_running_job(left: dict[str, Any] | None) -> Later:
    """The running job has the uid "current". After its deletion, the newest volume of its name is ``left``."""
    world = Later()
    world.earlier["metadata"]["uid"] = "current"
    world.earlier["status"] = {"round": {"number": 2}}
    world.settle()
    world.earlier = None
    world.retained = RetainedVolume(left)
    world.settle()
    return world


def test_an_older_volume_does_not_stand_in_for_the_awaited_job() -> None:
    world = after_waiting_for_a_running_job(claim("old"))
    assert "volume before-model-old belongs to another job of that name" in world.condition("Failed")["message"]
    assert "continues" not in world.status
    assert not world.kinds()


def test_a_job_fails_if_the_awaited_job_leaves_no_volume() -> None:
    world = after_waiting_for_a_running_job(None)
    assert "job before was deleted without leaving a volume with a model" in world.condition("Failed")["message"]


def test_an_event_says_whose_volume_is_continued() -> None:
    world = after_waiting_for_a_running_job(claim("current", deleted=day(2)))
    assert [event.message for event in world.events if event.reason == "Continuing"] == [
        f"continues from volume before-model-current of job before with uid current, which was deleted at {day(2)}"
    ]
    assert "awaitedUid" not in world.status


@pytest.mark.parametrize(
    ("annotations", "is_refused"),
    [
        ({"model": '{"round": 3}'}, True),
        ({"failure": '{"reason": "TooManyAbandoned", "round": 7}'}, True),
        ({"model": '{"round": 2}'}, False),
        ({"model": "edited by hand"}, False),
    ],
)
def test_a_total_that_the_volume_has_reached_is_refused_before_a_server_starts(
    annotations: dict[str, str], is_refused: bool
) -> None:
    world = Later(rounds={"total": 3})
    world.earlier = None
    world.retained = RetainedVolume(claim("old", **annotations))
    world.settle()
    assert ("StatefulSet" not in world.kinds()) == is_refused
    assert not is_refused or world.said("Failed") == ("True", "InvalidSpec")
