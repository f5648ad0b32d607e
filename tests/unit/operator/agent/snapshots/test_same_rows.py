"""One cohort, offered in eight ways, gives the Table 1 of pandas in `umbel agent try`, or names the cause."""

import contextlib
import re
import sys
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path
from typing import Any

import pandas as pd
import pytest
import yaml
from umbel_cluster import mariadb, postgres
from unit.operator.agent.snapshots.births import COLUMNS, EXPORTS, NOTES, ZONE, as_sql_values, make_rows

from umbel.cli.main import run

pytestmark = pytest.mark.system

TABLE = """
CREATE TABLE births (id int, born date, discharged {time}, insured_until {time}, weight decimal(5, 3), twin {truth},
    note text, ward text);
INSERT INTO births VALUES {values}
"""
ANALYSIS = {
    "results": "Exact",
    "columns": {
        "born": {"date": True},
        "discharged": {"date": True},
        "insured_until": {"date": True, "missing": ["9999-12-31"]},
        "stay": {"compute": "discharged - born"},
        "insured": {"compute": "insured_until - born"},
        "weight": {},
        "twin": {"levels": [0, 1]},
        "note": {"levels": list(NOTES)},
        "ward": {"levels": ["north", "south"]},
    },
    "steps": [{"describe": {}}],
}


@pytest.fixture(scope="module")
def databases(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Any]]:
    folder = tmp_path_factory.mktemp("passwords")
    with postgres.running() as first, mariadb.running() as second:
        first.sql(TABLE.format(time="timestamptz", truth="bool", values=as_sql_values(with_offsets=True)))
        statements = TABLE.format(time="datetime", truth="bit(1)", values=as_sql_values(with_offsets=False))
        second.sql(f"SET sql_mode = 'NO_BACKSLASH_ESCAPES'; {statements}")
        found = {}
        for name, module, server in (("postgres", postgres, first), ("mariadb", mariadb, second)):
            (folder / name).write_text(module.PASSWORD, "utf-8")
            found[name] = {"url": server.url, "password": {"file": str(folder / name)}, "query": "SELECT * FROM births"}
        yield found


def try_with(folder: Path, dataset: dict[str, Any], **table: Any) -> int:
    dataset = dataset | {"table": {"columns": list(COLUMNS), "allowExactResults": True, **table}}
    site = {
        "silo": "a",
        "policy": {"images": ["*"]},
        "process": {"python": sys.executable},
        "datasets": {"births": dataset},
    }
    silos = [{"name": name, "dataset": "births"} for name in "abc"]
    job = {"apiVersion": "umbel.dev/v1alpha1", "kind": "FederatedJob", "metadata": {"name": "study"}}
    (folder / "site.yaml").write_text(yaml.safe_dump(site))
    (folder / "job.yaml").write_text(yaml.safe_dump(job | {"spec": {"analysis": ANALYSIS, "silos": silos}}))
    with contextlib.chdir(folder):
        return run(["agent", "try", "job.yaml", "--site=site.yaml", f"--state-dir={folder}/state", "--yes"])


def assert_table_one(output: str) -> None:
    """Compares each mean, SD and count with that of pandas, to the digits that are printed."""
    cohort = pd.DataFrame(make_rows(), columns=COLUMNS, dtype=object)
    until = cohort.insured_until.map(lambda time: None if time.year == 9999 else time.date())
    numbers = {
        "stay": (cohort.discharged.map(datetime.date) - cohort.born).map(lambda span: span.days),
        "insured": (until.dropna() - cohort.born[until.notna()]).map(lambda span: span.days),
        "weight": cohort.weight.astype(float),
    }
    sections = dict(re.findall(r"^(\w+)\n((?:  .*\n)+)", output, re.MULTILINE))
    for name, values in numbers.items():
        (printed,) = re.findall(r"mean \(SD\) +(\d+\.\d+) \((\d+\.\d+)\)", sections[name])
        for text, value in zip(printed, (values.mean(), values.std()), strict=True):
            assert text == f"{value:.{len(text.partition('.')[2])}f}", name
    assert re.search(rf"missing +{until.isna().sum()} ", sections["insured"])
    for name, values in {
        "twin": cohort.twin.map({False: "0", True: "1"}),
        "note": cohort.note,
        "ward": cohort.ward,
    }.items():
        for level, count in values.fillna("missing").value_counts().items():
            assert re.search(rf"^  {re.escape(level)} +{count} ", sections[name], re.MULTILINE), (name, level)


@pytest.mark.parametrize("format", ["parquet", "csv"])
@pytest.mark.parametrize("name", ["postgres", "mariadb"])
def test_from_a_database(
    databases: dict[str, Any], name: str, format: str, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    """PostgreSQL's session is in UTC, and MariaDB's timestamps have no zone."""
    assert try_with(tmp_path, {"database": databases[name] | {"format": format}}, timeZone=ZONE) == 0
    assert_table_one(capfd.readouterr().out)


@pytest.mark.parametrize(
    ("export", "needed"),
    [
        ("spark-parquet", {"timeZone": ZONE}),
        ("duckdb-parquet", {"timeZone": ZONE}),
        ("spark-csv", {"escape": "backslash", "timeZone": ZONE, "decimal": "."}),
        ("duckdb-csv", {"timeZone": ZONE, "decimal": "."}),
    ],
)
def test_from_a_folder(export: str, needed: dict[str, str], tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    """Each setting that is needed is named by the trial without it."""
    settings = {"format": export.partition("-")[2]}
    for name, value in needed.items():
        assert try_with(tmp_path, {"path": str(EXPORTS / export)}, **settings) == 1
        assert f"set `{name}" in capfd.readouterr().err
        settings[name] = value
    assert try_with(tmp_path, {"path": str(EXPORTS / export)}, **settings) == 0
    output = capfd.readouterr().out
    assert_table_one(output)
    assert "not read" not in output
