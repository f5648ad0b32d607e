"""Manifests and site files of an earlier release are read, and each field in them means what it meant."""

from pathlib import Path
from typing import cast

import pytest
import yaml

from umbel.errors import UmbelError
from umbel.job import JobError, load, resolve
from umbel.manifest.checks.consistency import check
from umbel.manifest.migration import DEFAULTS_OF_0_10, migrate
from umbel_operator.agent.settings import site

from .releases import DEFAULTS, files, kept

ADAPTIVE = ("FedAdagrad", "FedYogi", "FedAdam")


@files("manifests/*.yaml")
def test_manifests(file: Path) -> None:
    given = yaml.safe_load(file.read_text())
    metrics = given["spec"].pop("metrics", [])
    read = resolve(migrate(load(file), DEFAULTS.get(file.parents[1].name, DEFAULTS_OF_0_10))).model_dump(
        mode="json", by_alias=True
    )
    assert kept(given, read)
    assert all(any(kept(metric, found) for found in read["spec"]["metrics"]) for metric in metrics)


@files("manifests/*.yaml")
def test_manifests_start_new_jobs(file: Path) -> None:
    """Or they are told exactly the fields for which docs/upgrades has an upgrade step."""
    spec = yaml.safe_load(file.read_text())["spec"]
    steps = spec.get("analysis", {}).get("steps", ())
    strategy = spec.get("strategy", {})
    expected = [
        f"spec.analysis.steps[{number}].survival.resolution"
        for number, step in enumerate(steps)
        if "survival" in step and "resolution" not in step["survival"]
    ]
    if strategy.get("name") in ADAPTIVE and "serverLearningRate" not in strategy.get("parameters", {}):
        expected.append("spec.strategy.parameters.serverLearningRate")
    if any("trees" in step for step in steps):
        with pytest.raises(JobError, match=r"spec\.analysis\.results: Exact"):
            resolve(load(file))
    else:
        assert [fault.field for fault in check(load(file))] == expected
        if not expected:
            resolve(load(file))


@files("sites/*.yaml")
def test_site_files(file: Path, tmp_path: Path) -> None:
    backend = cast(site.BackendName, file.stem.partition("-")[0])
    given = yaml.safe_load(file.read_text())
    if given.get("policy", {}).get("privacy", {}).pop("allowOldEncoding", False):  # docs/upgrades has the upgrade step
        with pytest.raises(UmbelError, match="allowOldEncoding"):
            site.load(file, backend)
        file = tmp_path / file.name
        file.write_text(yaml.safe_dump(given))
    assert kept(given, site.load(file, backend).model_dump(mode="json", by_alias=True))
