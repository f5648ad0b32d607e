"""The status of an earlier release, of a later one, and a malformed one."""

import copy
from pathlib import Path
from typing import Any

import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st

from umbel_operator.api.client_status import read_client_status
from umbel_operator.api.job_status import FederatedJobStatus
from umbel_operator.api.silo_status import read_silo_status
from umbel_operator.api.stored_status import read_status, training_warnings
from umbel_operator.hub.job_metrics import job_metrics
from umbel_operator.hub.planning.deleted_job import is_untrained, keeps_volume
from umbel_operator.hub.planning.plan import RecordEvent

from .troubled_job import play
from .world import World, started

RECORDED = yaml.safe_load(Path(__file__).with_name("troubled_job.yaml").read_text("utf-8"))
ADDED_KEYS = {"formatVersion", "refusal", "endWarnings", "problem", "category"}


def without_added_keys(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: without_added_keys(inner) for key, inner in value.items() if key not in ADDED_KEYS}
    return [without_added_keys(item) for item in value] if isinstance(value, list) else value


def with_defaults_of(recorded: dict[str, Any], status: dict[str, Any]) -> dict[str, Any]:
    return {**recorded, "defaults": status["defaults"]}


def test_the_status_and_events_are_those_of_0_10_with_added_keys() -> None:
    for step, world in play():
        assert without_added_keys(world.status) == with_defaults_of(RECORDED[step]["status"], world.status), step
        assert [f"{event.type} {event.reason}" for event in world.events] == RECORDED[step]["events"], step


def test_an_upgrade_writes_no_status_and_repeats_no_event() -> None:
    for step, world in play():
        upgraded = copy.deepcopy(world)
        upgraded.obj["status"] = with_defaults_of(RECORDED[step]["status"], world.status)
        assert upgraded.plan().actions == (), step


def test_a_status_of_0_10_gets_the_codes_that_its_messages_stand_for() -> None:
    denied, _, silent, complete = (read_status(step) for step in RECORDED.values())
    assert [status.refusal for status in (denied, silent, complete)] == ["Denied", "", ""]
    assert [(row.state, row.problem, row.category) for row in silent.silos.rows] == [
        ("Connected", "AgentSilent", "Silent"),
        ("Connected", "", ""),
        ("Connected", "", ""),
        ("Denied", "Denied", "Denied"),
    ]
    assert complete.end_warnings == ("ModelUnchanged",)


def test_the_messages_of_todays_status_are_not_searched() -> None:
    denied = next(iter(RECORDED.values()))["status"]
    assert read_status({"status": {**denied, "formatVersion": 1}}).refusal == ""


def test_the_warnings_of_0_5_are_read_from_their_condition() -> None:
    condition = {"type": "TrainingWarning", "status": "True", "reason": "Diverging", "message": "first\nsecond"}
    assert list(training_warnings(read_status({"status": {"conditions": [condition]}})).values()) == ["first", "second"]


def test_unknown_keys_states_and_reasons_are_kept() -> None:
    row = {"name": "a", "state": "Hovering", "reason": "MoonIsFull", "category": "Lunar"}
    stored = {"formatVersion": 2, "tides": {"high": 3}, "silos": {"ready": 0, "total": 1, "rows": [row]}}
    status = read_status({"status": stored})
    assert (status.as_json(), status.malformed) == (stored, ())


@pytest.mark.parametrize(
    ("stored", "malformed", "is_unreliable"),
    [
        (None, (), False),
        ({"model": None, "warnings": None}, (), False),
        ({"curve": [{"round": 1}, {"train": {}}, 7]}, ("status.curve.1", "status.curve.2"), False),
        ({"silos": {"ready": "many", "total": 4}}, ("status.silos.ready",), False),
        ({"completionTime": "yesterday"}, ("status.completionTime",), True),
        ({"conditions": [{"type": "Complete", "status": "Yes"}]}, ("status.conditions.0.status",), True),
        ("fine", ("status",), True),
    ],
)
def test_a_malformed_value_is_named(stored: Any, malformed: tuple[str, ...], is_unreliable: bool) -> None:
    status = read_status({"status": stored})
    assert (status.malformed, status.is_unreliable) == (malformed, is_unreliable)


KEYS = st.sampled_from(
    ["conditions", "type", "status", "round", "silos", "rows", "name", "state", "history", "warnings", "malformed"]
)
JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False) | st.sampled_from(["", "True", "Complete"]),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(KEYS, inner, max_size=4),
)


@given(JSON)
def test_any_json_can_be_read(stored: Any) -> None:
    obj = {"spec": {}, "status": stored}
    assert read_status({"status": read_status(obj).as_json()}).malformed == ()
    read_client_status(obj)
    read_silo_status(obj)
    job_metrics(obj, [])


def trained(**spec: Any) -> World:
    world = started(**spec)
    world.serve(rounds=2)
    world.settle()
    world.events.clear()
    return world


def test_malformed_results_are_written_anew() -> None:
    world = trained()
    sound = copy.deepcopy(world.status)
    world.obj["status"]["history"][0]["bytesUp"] = "many"
    world.settle()
    assert world.status == sound
    assert [(event.reason, event.message.split(":")[0]) for event in world.events] == [
        ("MalformedStatus", "status.history.0.bytesUp")
    ]


def test_a_job_whose_outcome_cannot_be_read_is_left_alone_and_keeps_its_volume() -> None:
    world = trained(model={"retain": False, "output": {"uri": "s3://models/digits"}})
    assert not keeps_volume(world.obj)
    world.obj["status"] |= {"conditions": "Complete", "round": []}
    (event,) = world.plan().actions
    assert isinstance(event, RecordEvent)
    assert (event.reason, event.message.split(":")[0]) == ("MalformedStatus", "status.conditions, status.round")
    assert keeps_volume(world.obj)
    assert not is_untrained(world.obj)


def test_an_empty_status_has_only_its_format() -> None:
    assert FederatedJobStatus().as_json() == {"formatVersion": 1}
