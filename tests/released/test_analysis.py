"""An analysis of an earlier release keeps its results. It has a weighted regression without `robust`."""

import json
from pathlib import Path
from typing import Any

import pytest
from commands import umbel

from .releases import files, kept, unpacked

pytestmark = pytest.mark.process


@files("finished-*-analysis.tar.gz")
def test_a_finished_analysis_exports_the_tables_of_its_release(file: Path, tmp_path: Path) -> None:
    umbel("report", unpacked(file, tmp_path), "--export", tmp_path / "exported")
    expected = {table.name: table.read_bytes() for table in (tmp_path / "expected").iterdir()}
    assert {table.name: table.read_bytes() for table in (tmp_path / "exported").glob("*.csv")} == expected


@files("stopped-*-analysis.tar.gz")
def test_a_stopped_analysis_ends_with_the_results_of_its_release(file: Path, tmp_path: Path) -> None:
    run = unpacked(file, tmp_path)
    umbel("run", "--resume", run)

    def read(folder: Path) -> Any:
        text = (folder / "result.json").read_text()
        return json.loads(text, parse_float=lambda number: float(f"{float(number):.9g}"))["steps"]

    assert kept(read(tmp_path / "expected"), read(run))
