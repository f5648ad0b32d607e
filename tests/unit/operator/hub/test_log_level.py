"""The hub's log level reaches a server through its ConfigMap, so that no pod restarts."""

import json
from collections.abc import Callable

import pytest
from unit.operator.hub.world import UID, World, small, started

from umbel_operator.hub.manifests.common import JobIdentity
from umbel_operator.hub.planning.plan import Apply
from umbel_operator.hub.reconcile import running_spec
from umbel_operator.hub.settings import HubSettings

SetLevel = Callable[[World, str], list[str]]


@pytest.fixture
def set_level(monkeypatch: pytest.MonkeyPatch) -> SetLevel:
    """The function returns the kinds of the objects that the operator writes at the new level."""

    def change(world: World, level: str) -> list[str]:
        monkeypatch.setattr(world, "settings", HubSettings(log_level=level))
        written = [action.obj["kind"] for action in world.plan().actions if isinstance(action, Apply)]
        world.settle()
        return written

    return change


def test_a_new_level_changes_only_the_config_map(set_level: SetLevel) -> None:
    world = started()
    assert list(world.one("ConfigMap")["data"]) == ["job.json"]
    for level in ("debug", "info"):
        assert set_level(world, level) == ["ConfigMap"]
        assert world.one("ConfigMap")["data"]["log-level"] == level


def test_a_config_map_with_a_level_still_tells_with_which_spec_the_server_runs(set_level: SetLevel) -> None:
    world = started()
    set_level(world, "debug")
    written = json.loads(world.one("ConfigMap")["data"]["job.json"])["spec"]
    assert running_spec(JobIdentity("digits", "default", UID), small(world.observed())) == written
