"""Values that were written for an earlier release's charts make the same objects, so that an upgrade replaces them."""

from pathlib import Path

import pytest
import yaml
from umbel_cluster import charts

from .releases import files, taken_from

pytestmark = pytest.mark.system  # helm


def names(chart: Path, values: Path) -> set[str]:
    """Released charts gave a label twice, which Helm lets pass: so no strict parser reads them.

    The objects of `helm test` are left out. They are made for each test, and an upgrade never sees them.
    """
    made = charts.helm("template", "umbel", chart, "--namespace=umbel-system", f"--values={values}", "--skip-tests")
    return {f"{obj['kind']}/{obj['metadata']['name']}" for obj in yaml.safe_load_all(made) if obj}


@files("charts/*.yaml")
def test_values(file: Path, tmp_path: Path) -> None:
    then, today = (folder / file.stem for folder in (taken_from(file.parents[1], "helm", tmp_path), charts.HUB.parent))
    assert names(today, file) >= names(then, file)
