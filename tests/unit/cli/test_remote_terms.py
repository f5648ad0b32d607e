"""A resumed run keeps its remote silos' bundles only while the code and the terms are those that they have seen."""

from pathlib import Path
from unittest.mock import Mock

import pytest

import umbel
from umbel.runner.directory import RunDirectory
from umbel.runner.progress import Presenter
from umbel.runner.remote.hosting import settle_terms


@pytest.mark.parametrize(
    ("code", "strategy", "is_kept"),
    [("rate = 1", "FedAvg", True), ("rate = 2", "FedAvg", False), ("rate = 1", "FedAvgM", False)],
)
def test_the_ca_is_replaced_only_after_a_change(tmp_path: Path, code: str, strategy: str, is_kept: bool) -> None:
    (folder := tmp_path / "job").mkdir()
    (folder / "client.py").write_text("rate = 1")
    first = umbel.Job("client:app", silos=["north", "south", "west"], strategy="FedAvg")
    run = RunDirectory.create(tmp_path / "run", folder / "job.yaml", {}, text=first.yaml().encode())
    run.facts.remote = ["north"]
    presenter = Mock(Presenter)
    settle_terms(run, first.manifest, presenter)
    (run.ca / "ca.key").touch()

    (folder / "client.py").write_text(code)
    resumed = umbel.Job("client:app", silos=["north", "south", "west"], strategy=strategy)
    terms = settle_terms(run, resumed.manifest, presenter)

    assert (run.ca / "ca.key").exists() == is_kept
    assert presenter.note.called != is_kept
    assert terms["north"].strategy == strategy
