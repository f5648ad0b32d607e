"""Stored data is converted in memory, and that of a newer release is refused. Neither changes a file."""

import hashlib
import json
from pathlib import Path

import pytest

from umbel.analytics.report.upgrade import upgrade_result
from umbel.errors import UmbelError
from umbel.job import load
from umbel.report import records
from umbel.runner.directory import RunDirectory
from umbel.server.job_file import read_job
from umbel.server.storage import checkpoint_store
from umbel.server.storage.checkpoint_store import CheckpointError, CheckpointStore

from .releases import HERE, PREVIOUS, RELEASES, each, unpacked

RUNS = [file for release in RELEASES for file in sorted(release.glob("*.tar.gz")) if "-state." not in file.name]


def read_files(folder: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def load_checkpoint(run: RunDirectory) -> checkpoint_store.LoadedCheckpoint | None:
    return CheckpointStore(run.server_state / "checkpoints", run.facts.uid, epoch=100, read_only=True).load()


@pytest.fixture
def run(tmp_path: Path) -> RunDirectory:
    return RunDirectory.open(unpacked(PREVIOUS / "stopped-run-with-results.tar.gz", tmp_path))


@pytest.mark.parametrize("file", RUNS, ids=lambda file: str(file.relative_to(HERE)))
def test_every_stored_run_opens_and_stays_as_it_was(file: Path, tmp_path: Path) -> None:
    folder = unpacked(file, tmp_path)
    before = read_files(folder)
    run = RunDirectory.open(folder)
    assert load(run.job).defaults.release == json.loads((folder / "run.json").read_text()).get("defaults", "")
    if run.history.exists():
        assert all(records.parse(json.loads(line)).round >= 0 for line in run.history.read_text().splitlines())
    if any(run.server_state.glob("checkpoints/*/state.json")):
        assert load_checkpoint(run).state["board"].keys() >= {"best", "curve"}
    assert read_files(folder) == before


@each()
def test_a_run_gets_no_fact_that_its_release_would_refuse_after_a_rollback(release: Path, tmp_path: Path) -> None:
    run = RunDirectory.open(unpacked(release / "stopped-run-with-results.tar.gz", tmp_path))
    known = json.loads((run.path / "run.json").read_text()).keys() | {"output_error", "warning_codes"}  # if it has any
    run.save()
    assert json.loads((run.path / "run.json").read_text()).keys() == known


def reseal(file: Path, change) -> None:
    body = json.loads(file.read_text())
    del body["seal"]
    change(body)
    file.write_text(json.dumps({**body, "seal": hashlib.sha256(json.dumps(body).encode()).hexdigest()}))


def test_a_conversion_that_fails_leaves_the_checkpoints_as_they_were(tmp_path: Path) -> None:
    run = RunDirectory.open(unpacked(HERE / "547be614/stopped-run-with-results.tar.gz", tmp_path))
    for file in run.server_state.glob("checkpoints/*/state.json"):
        reseal(file, lambda body: body["state"].update(board={"bytes": {}}))
    before = read_files(run.path)
    with pytest.raises(KeyError, match="rounds"):
        CheckpointStore(run.server_state / "checkpoints", run.facts.uid, epoch=100).load()
    assert read_files(run.path) == before


@pytest.mark.parametrize(
    "change",
    [lambda body: body.update(format=3), lambda body: body["state"]["settings"].update(defaults="99.0")],
    ids=["format", "defaults"],
)
def test_a_newer_checkpoint_is_refused_before_anything_is_written(run: RunDirectory, change) -> None:
    reseal(max(run.server_state.glob("checkpoints/*/state.json")), change)
    before = read_files(run.path)
    with pytest.raises(CheckpointError, match="newer version of Umbel"):
        read_job(run.job, run.server_state, has_operator=False)
    with pytest.raises(CheckpointError, match="newer version of Umbel"):
        load_checkpoint(run)
    assert read_files(run.path) == before


def test_a_newer_run_is_refused(run: RunDirectory) -> None:
    facts = json.loads((run.path / "run.json").read_text())
    (run.path / "run.json").write_text(json.dumps(facts | {"versions": {"umbel": "99.0.1"}, "new_fact": 1}))
    before = read_files(run.path)
    for open_run in (lambda: RunDirectory.open(run.path), lambda: load(run.job)):
        with pytest.raises(UmbelError, match=r"is a run of Umbel 99\.0\.1, and this is Umbel 0\."):
            open_run()
    assert read_files(run.path) == before


def test_the_result_of_an_earlier_analysis_gets_todays_fields() -> None:
    failed = {"step": "glm", "failed": "spec.analysis.steps[1].glm: needs steps[0]"}
    weighted = {"step": "describe", "columns": [{"all": {"shares": [0.4, 0.6]}}]}
    stored = {"steps": [failed, {"step": "survival", "curves": [{"rows": 20}]}, weighted]}
    text = json.dumps(stored)
    assert upgrade_result(stored)["steps"] == [
        {"step": "glm", "failed": "needs step 1"},
        {"step": "survival", "curves": [{"rows": 20, "times": []}]},
        {"step": "describe", "columns": [{"all": {"shares": [0.4, 0.6], "shareSteps": [0.01, 0.01]}}]},
    ]
    assert json.dumps(stored) == text
