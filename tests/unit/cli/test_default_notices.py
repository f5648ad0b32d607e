"""A default that needs tuning gets one notice before round 1, wherever a job runs."""

from pathlib import Path
from typing import Any

import pytest
from commands import umbel
from unit.operator.hub.world import World, federated_job, started

from umbel.cli.main import run
from umbel.job import parse, resolve
from umbel.manifest.checks.defaults import describe_defaults
from umbel_operator.hub.observed import key
from umbel_operator.hub.planning.plan import Apply

PARAMETERS = "spec.strategy.parameters."
FEDADAM = "serverLearningRate: is not set, so it defaults to 0.01"


@pytest.mark.parametrize(
    ("name", "parameters", "expected"),
    [
        ("FedAdam", {}, [FEDADAM]),
        ("FedYogi", {"beta1": 0.5}, [FEDADAM]),
        ("FedAdagrad", {}, ["serverLearningRate: is not set, so it defaults to 0.1"]),
        ("FedAvgM", {}, []),
        ("FedNova", {}, []),
        ("TrimmedMean", {}, []),
        ("FedAdam", {"serverLearningRate": 0.01}, []),
        ("FedAvgM", {"momentum": 0.5}, []),
        ("FedAvg", {}, []),
        ("DiLoCo", {}, []),
        ("own:Strategy", {}, []),
    ],
)
def test_a_notice_has_the_values(name: str, parameters: dict[str, Any], expected: list[str]) -> None:
    manifest = federated_job(
        strategy={"name": name, "parameters": parameters}, privacy={"allowIndividualRelease": True}
    )
    job = resolve(parse(manifest))
    notices = list(describe_defaults(job))
    assert [notice.removeprefix(PARAMETERS).partition(";")[0] for notice in notices] == expected
    assert list(describe_defaults(resolve(job))) == notices
    assert all("scale a regression's target" in notice for notice in notices)


@pytest.mark.parametrize("interrupted", [False, True])
def test_a_hub_records_one_normal_event(interrupted: bool) -> None:
    world = World(strategy={"name": "FedAdam"})
    if interrupted:  # the first pass has written the resolved manifest, but no status
        for action in world.plan().actions:
            if isinstance(action, Apply):
                world.do(action)
    world.settle()
    [notice] = [event for event in world.events if FEDADAM in event.message]
    assert (notice.type, notice.reason) == ("Normal", "DefaultUsed")

    world.serve(rounds=1)
    del world.objects[key(world.one("ConfigMap"))]
    world.settle()
    assert [event for event in world.events if PARAMETERS in event.message] == [notice]
    assert PARAMETERS not in str(world.status)


def test_a_hub_says_nothing_of_a_given_value() -> None:
    world = started(strategy={"name": "FedAdam", "parameters": {"serverLearningRate": 0.01}})
    assert not any(PARAMETERS in event.message for event in world.events)


@pytest.fixture
def job(tmp_path: Path) -> Path:
    folder = tmp_path / "job"
    umbel("new", folder, "--template", "numpy")
    with (folder / "job.yaml").open("a") as file:
        file.write("  strategy: {name: FedAdam}\n")
    return folder


@pytest.mark.parametrize("command", ["simulate", pytest.param("run", marks=pytest.mark.process)])
def test_a_command_prints_the_notice_once(job: Path, command: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert FEDADAM in umbel(command, job, "--dry-run")
    assert run([command, str(job), "--rounds", "1", "--out", str(job.parent / "out")]) == 0
    assert "".join(capsys.readouterr()).count(FEDADAM) == 1
