"""The agent's start and `umbel agent check` report what a site file leaves open to the hub."""

from pathlib import Path
from typing import Any

import pytest
import yaml
from click.testing import CliRunner
from unit.operator.agent.silo import UNASKED

from umbel_operator.agent.decisions.open_choices import open_choices
from umbel_operator.agent.settings import site
from umbel_operator.cli.agent.agent_check import check_command

OPEN: dict[str, Any] = {
    "silo": "hospital-a",
    "policy": {**UNASKED, "images": ["*"], "requireDigest": False, "privacy": {"minCohort": 1, "minExamples": 1}},
    "datasets": {"ct": {}, "mri": None},
}
TIGHT: dict[str, Any] = {
    "silo": "hospital-a",
    "policy": {
        "approval": "Auto",
        "images": ["registry.example.org/acme/*"],
        "clients": ["ct.*"],
        "namespaces": ["research"],
        "jobs": ["ct-*"],
        "maxSeconds": 86_400,
        "privacy": {"minCohort": 3, "minExamples": 11},
    },
    "datasets": {"ct": {"jobs": ["ct-*"]}},
    "pods": {"ceilings": {"cpu": "4", "memory": "8Gi", "nvidia.com/gpu": "1"}},
}
EVERYTHING = [
    "policy.images: any image",
    "policy.requireDigest: the image that a tag points to, which can change",
    "policy.clients: any client module",
    "policy.namespaces: any namespace",
    "policy.jobs: any job",
    "policy.privacy.minCohort: the minimum number of silos behind a released value",
    "policy.privacy.minExamples: the minimum number of examples behind a released value",
    "pods.ceilings: a client's requests for cpu, memory, devices",
    "datasets.*.namespaces, .jobs: which of the jobs allowed above see ct, mri",
    "policy.maxSeconds: how long a client runs",
]


def said(data: dict[str, Any]) -> list[str]:
    return [str(one) for one in open_choices(site.parse(data))]


def test_every_open_choice_of_a_permissive_policy_is_reported() -> None:
    assert said(OPEN) == EVERYTHING


def test_a_strict_policy_leaves_no_choice() -> None:
    assert said(TIGHT) == []


def test_a_ceiling_for_tasks_or_nodes_does_not_limit_devices() -> None:
    ceilings = {"cpu": "4", "memory": "8Gi", "umbel.dev/tasks": "8", "umbel.dev/nodes": "2"}
    assert said({**TIGHT, "pods": {"ceilings": ceilings}}) == ["pods.ceilings: a client's requests for devices"]


@pytest.mark.parametrize(
    ("section", "field", "value", "left"),
    [
        ("policy", "images", ["a", "*"], "policy.images"),
        ("policy", "requireDigest", False, "policy.requireDigest"),
        ("policy", "clients", ["*"], "policy.clients"),
        ("policy", "namespaces", ["*"], "policy.namespaces"),
        ("policy", "jobs", ["*", "ct"], "policy.jobs"),
        ("policy", "maxSeconds", None, "policy.maxSeconds"),
        ("policy", "privacy", {"minExamples": 0}, "policy.privacy.minExamples"),
        ("policy", "privacy", {"minCohort": 1}, "policy.privacy.minCohort"),
        ("pods", "ceilings", {"memory": "1Gi", "nvidia.com/gpu": "0"}, "pods.ceilings"),
        ("pods", "ceilings", {"cpu": "1", "nvidia.com/gpu": "0"}, "pods.ceilings"),
        ("pods", "ceilings", {"cpu": "1", "memory": "1Gi"}, "pods.ceilings"),
        ("datasets", "mri", {}, "datasets.*.namespaces, .jobs"),
    ],
)
def test_each_missing_rule_is_one_open_choice(section: str, field: str, value: Any, left: str) -> None:
    found = open_choices(site.parse({**TIGHT, section: {**TIGHT[section], field: value}}))
    assert [one.field for one in found] == [left]


def test_on_slurm_nodes_are_counted_too() -> None:
    slurm = {**TIGHT, "slurm": {"python": "/srv/venv/bin/python"}}
    assert said(slurm) == ["pods.ceilings: a client's requests for umbel.dev/nodes"]


def test_with_manual_approval_only_the_duration_is_open() -> None:
    manual = {"silo": "hospital-a", "policy": {"images": ["*"]}, "datasets": {"ct": {}}}
    assert said(manual) == ["policy.maxSeconds: how long a client runs"]
    assert said({**manual, "policy": {"images": ["*"], "maxSeconds": 60}}) == []


def test_check_prints_the_open_choices(tmp_path: Path) -> None:
    file = tmp_path / "site.yaml"
    for data, expected in ((OPEN, ["it leaves to the hub:", *(f"  {line}" for line in EVERYTHING)]), (TIGHT, None)):
        file.write_text(yaml.safe_dump(data))
        done = CliRunner().invoke(check_command, ["--site", str(file)], env={"XDG_STATE_HOME": str(tmp_path)})
        assert done.output.splitlines()[-1].startswith("only the file was checked")
        choices = [line for line in done.output.splitlines()[1:-1] if not line.startswith("warning: it refuses every")]
        assert choices == (expected or ["it leaves nothing to the hub"])


def test_check_of_the_file_alone_warns_of_a_missing_path(tmp_path: Path) -> None:
    datasets = {"here": {"path": str(tmp_path)}, "gone": {"path": f"{tmp_path}/gone"}}
    data = {"silo": "a", "policy": {"images": ["*"]}, "process": {"python": "/usr/bin/python3"}, "datasets": datasets}
    (tmp_path / "site.yaml").write_text(yaml.safe_dump(data))
    done = CliRunner().invoke(check_command, ["--site", f"{tmp_path}/site.yaml"], env={"XDG_STATE_HOME": str(tmp_path)})
    assert done.exit_code == 0
    assert [line for line in done.output.splitlines() if "the path of" in line] == [
        f"warning: the path of dataset gone: {tmp_path}/gone is missing, or cannot be read"
    ]
