"""A run's directory is created once, can be reopened, and is locked by one process at a time."""

from pathlib import Path

import pytest

from umbel.errors import CliError
from umbel.runner.directory import RunDirectory, fresh_path
from umbel.runner.identities import Identities
from umbel.wire import pki


@pytest.fixture
def manifest(tmp_path: Path) -> Path:
    path = tmp_path / "work" / "job.yaml"
    path.parent.mkdir()
    path.write_text("kind: FederatedJob\n")
    return path


def test_a_run_is_found_again_with_what_it_needs(tmp_path: Path, manifest: Path) -> None:
    made = RunDirectory.create(tmp_path / "run", manifest, {"ct": Path("data")})
    found = RunDirectory.open(tmp_path / "run")
    assert found.facts == made.facts
    assert found.facts.source == str(manifest.parent)
    assert found.facts.data == {"ct": str(Path("data").resolve())}
    assert found.job.read_text() == manifest.read_text()


def test_two_runs_have_two_uids(tmp_path: Path, manifest: Path) -> None:
    uids = {RunDirectory.create(tmp_path / name, manifest, {}).facts.uid for name in ("a", "b")}
    assert len(uids) == 2


def test_a_directory_with_something_in_it_is_refused(tmp_path: Path, manifest: Path) -> None:
    with pytest.raises(CliError, match="not empty"):
        RunDirectory.create(manifest.parent, manifest, {})


def test_a_directory_without_a_run_is_refused(tmp_path: Path) -> None:
    with pytest.raises(CliError, match="not a run directory"):
        RunDirectory.open(tmp_path)


def test_one_process_at_a_time_holds_a_run(tmp_path: Path, manifest: Path) -> None:
    first = RunDirectory.create(tmp_path / "run", manifest, {})
    second = RunDirectory.open(tmp_path / "run")
    with first.held(), pytest.raises(CliError, match="in use by another"), second.held():
        pass
    with second.held():
        pass


def test_runs_started_in_the_same_second_get_different_directories(tmp_path: Path) -> None:
    made = [fresh_path("digits", tmp_path) for _ in range(5)]
    assert len(set(made)) == 5
    assert all(path.is_dir() and path.name.startswith("digits-") for path in made)


def test_a_place_where_no_folder_can_be_made(tmp_path: Path) -> None:
    (tmp_path / "runs").write_text("a file")
    with pytest.raises(CliError, match="cannot be created: Not a directory; choose another path with --out"):
        fresh_path("digits", tmp_path / "runs")


def test_everybody_gets_an_identity_and_a_resumed_run_new_certificates(tmp_path: Path, manifest: Path) -> None:
    run = RunDirectory.create(tmp_path / "run", manifest, {})
    identities = Identities(run, "default", "digits", ["a", "b"])
    due = identities.issue()
    files = [run.server_tls, run.silo("a") / "tls", run.silo("b") / "tls", run.observer]
    before = [(d / "tls.crt").read_bytes() for d in files]
    assert due == pki.renew_at(run.observer / "tls.crt")
    authority = (run.ca / "ca.crt").read_bytes()
    identities.issue()
    assert all((d / "tls.crt").read_bytes() != old for d, old in zip(files, before, strict=True))
    assert (run.ca / "ca.crt").read_bytes() == authority


@pytest.mark.parametrize("left", ["ca.key", "ca.crt"])
def test_a_run_killed_while_its_authority_was_made_is_resumed(tmp_path: Path, manifest: Path, left: str) -> None:
    run = RunDirectory.create(tmp_path / "run", manifest, {})
    identities = Identities(run, "default", "ct", ["a"])
    identities.issue()
    (run.ca / {"ca.key": "ca.crt", "ca.crt": "ca.key"}[left]).unlink()
    identities.issue()
    assert pki.Authority.load(run.ca)
