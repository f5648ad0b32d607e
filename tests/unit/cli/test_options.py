"""What a user has learned from one command holds for the others."""

import json
import re
from collections.abc import Iterator
from pathlib import Path

import click
import pytest
import yaml
from commands import umbel

import umbel as api
from umbel.cli import main
from umbel.cli.options import OUT

CLIENT = """
import numpy as np
import umbel

class Counter(umbel.Client):
    def initial(self, ctx):
        return {"count": np.zeros(1)}

    def num_examples(self, ctx):
        return 100

    def fit(self, weights, ctx):
        return umbel.Update({"count": weights["count"] + 1})

    def evaluate(self, weights, ctx):
        return umbel.Evaluation(100, {"loss": 1.0})

app = Counter()
"""
ANALYSIS = Path(__file__).parents[3] / "examples/analysis"


@pytest.fixture
def job(tmp_path: Path) -> Path:
    (folder := tmp_path / "job").mkdir()
    (folder / "counter.py").write_text(CLIENT)
    (folder / "job.yaml").write_text(api.Job("counter:app", rounds=5).yaml())
    return folder


def commands(group: click.Command) -> Iterator[click.Command]:
    yield group
    if isinstance(group, click.Group):
        context = click.Context(group)
        for name in group.list_commands(context):
            found = group.get_command(context, name)
            assert found is not None
            yield from commands(found)


def test_the_help_has_each_command_once_under_its_role() -> None:
    text = umbel("--help")
    listed = re.findall(r"^  (\w+)  ", text, re.MULTILINE)
    assert sorted(listed) == sorted(main.umbel.list_commands(click.Context(main.umbel)))
    assert re.search(r"^Run a silo:\n  agent ", text, re.MULTILINE)


def test_every_command_takes_each_spelling_of_its_output() -> None:
    options = [(command.name, set(option.opts)) for command in commands(main.umbel) for option in command.params]
    assert [name for name, spellings in options if spellings & set(OUT) and spellings != set(OUT)] == []


@pytest.mark.parametrize("group", ["model", "silo"])
@pytest.mark.parametrize(("name", "alias"), [("list", "ls"), ("remove", "rm")])
def test_short_names_work_and_are_not_listed(group: str, name: str, alias: str) -> None:
    assert umbel(group, alias, "--help") == umbel(group, name, "--help").replace(f"{group} {name}", f"{group} {alias}")
    listed = re.findall(r"^  (\w+)  ", umbel(group, "--help"), re.MULTILINE)
    assert name in listed
    assert alias not in listed


def test_a_simulation_takes_a_folder_and_a_number_of_rounds(job: Path, tmp_path: Path) -> None:
    assert "Complete: 2 rounds" in umbel("simulate", job, "--rounds", 2, "-o", tmp_path / "run")
    assert api.Run("", "", tmp_path / "run").model["count"].tolist() == pytest.approx([2])
    assert yaml.safe_load((tmp_path / "run/job.yaml").read_text())["spec"]["rounds"]["total"] == 2, "for --resume"
    assert json.loads((tmp_path / "run/run.json").read_text())["source"] == str(job.resolve())
    assert api.simulate(job, out=tmp_path / "all", quiet=True).model["count"].tolist() == pytest.approx([5])


def test_a_run_takes_a_folder_and_a_number_of_rounds(job: Path) -> None:
    assert "\n    total: 2\n" in umbel("run", job, "--rounds", 2, "--dry-run")


def test_a_dry_simulation_prints_its_settings_and_writes_nothing(job: Path, tmp_path: Path) -> None:
    said = umbel(
        "simulate", job, "--dry-run", "--population", 40, "--cohort", 8, "--dataset", "d{client}", "-o", tmp_path / "r"
    )
    assert said.startswith("# job: 40 virtual clients, 8 a round, 5 rounds\n")
    assert not (tmp_path / "r").exists()
    (job / "simulation.yaml").write_text(said)
    assert yaml.safe_load(umbel("simulate", job, "--dry-run")) == yaml.safe_load(said)
    assert "--population: 2 is less than" in umbel("simulate", job, "--dry-run", "--population", 2, fails=True)


@pytest.mark.parametrize("command", ["run", "simulate", "compare"])
def test_a_folder_without_a_manifest_is_named(command: str, tmp_path: Path) -> None:
    assert str(tmp_path / "job.yaml") in umbel(command, tmp_path, fails=True)


@pytest.mark.parametrize("command", ["run", "simulate"])
def test_an_analysis_has_no_rounds(command: str) -> None:
    assert "has no rounds" in umbel(command, ANALYSIS, "--rounds", 2, fails=True)
