"""The commands and functions that run an analysis, as far as they need no other process."""

from pathlib import Path

import pytest
import yaml
from click.testing import CliRunner

import umbel
from umbel.cli.report import report_command
from umbel.cli.run import run_command
from umbel.cli.simulate import simulate_command
from umbel.errors import CliError
from umbel.job import parse
from umbel.runner import tables

JOB = umbel.Job(
    analysis={"columns": {"age": {}}, "steps": [{"describe": {}}], "results": "Exact"}, silos=["a", "b", "c"]
)


@pytest.fixture
def manifest(tmp_path: Path) -> str:
    (tmp_path / "job.yaml").write_text(JOB.yaml())
    return str(tmp_path / "job.yaml")


def test_python_gets_dataframes_of_tables_without_a_header(tmp_path: Path) -> None:
    data = {name: tmp_path / f"{name}.csv" for name in "abc"}
    for start, path in enumerate(data.values()):
        path.write_text("".join(f"x,{age}\n" for age in range(start, 90, 3)))
    run = umbel.simulate(JOB, data=data, table={"names": ["ward", "age"]}, out=tmp_path / "run", quiet=True)
    assert run.outcome == "Complete", run.reason
    assert run.tables["describe"]["mean"].tolist() == [44.5]
    page = run.report.read_text()
    run.report.unlink()
    CliRunner().invoke(report_command, [str(run.path)], catch_exceptions=False)
    assert run.report.read_text() == page


def test_settings_for_one_dataset_override_those_for_all(tmp_path: Path) -> None:
    (tmp_path / "table.yaml").write_text("delimiter: ';'\nallowTrees: false")
    found = tables.from_options(JOB.manifest, [f"a={tmp_path}/table.yaml"], ["b=y, x", "x,y"])
    assert [tables.of_dataset(found, name) for name in "ab"] == [
        {
            "names": ["x", "y"],
            "delimiter": ";",
            "allowTrees": False,
            "allowExactResults": True,
        },
        {"names": ["y", "x"], "allowTrees": True, "allowExactResults": True},
    ]


def test_a_dry_run_prints_a_manifest_that_means_the_same(manifest: str) -> None:
    printed = CliRunner().invoke(run_command, [manifest, "--dry-run"], catch_exceptions=False).output
    assert parse(yaml.safe_load(printed)).spec.analysis == JOB.manifest.spec.analysis


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ([], "no table for a, b, c; give --data a=PATH"),
        (["--names", "z=x"], "no silo has a dataset named 'z'"),
        (["--population", "9"], "population: a program is simulated with the manifest's silos"),
        (["--workers", "2"], "in one process"),
    ],
)
def test_a_wrong_option_is_refused(manifest: str, options: list[str], message: str) -> None:
    with pytest.raises(CliError, match=message):
        CliRunner().invoke(simulate_command, [manifest, *options], catch_exceptions=False)
