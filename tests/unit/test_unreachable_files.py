"""A file that cannot be reached is not taken for absent where that would start anew, delete, or leave out data."""

import contextlib
import errno
import os
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from umbel.client.privacy import masked_tasks
from umbel.client.storage.client_files import CONTINUED, ClientFiles
from umbel.client.storage.job_ledger import JobLedger
from umbel.common import files
from umbel.common.contracts import continued_job
from umbel.errors import CliError, UmbelError
from umbel.images import context, recipe
from umbel.privacy import participation_count
from umbel.programs.journal import ProgramJournal
from umbel.server.programs import folder as program_folder
from umbel.server.programs import preparation
from umbel.server.storage import rewinding
from umbel.server.storage.checkpoint_store import CheckpointStore
from umbel.server.storage.state_lock import StateLock
from umbel.simulation import settings
from umbel.tables import parts, table
from umbel.tables.settings import TableSettings
from umbel.wire import pki
from umbel_operator.agent.pruning import on_machine
from umbel_operator.kube.kubeconfig import default_kubeconfig


@contextlib.contextmanager
def unreachable(path: Path) -> Iterator[None]:
    """Makes each look at this path fail as on a network file system. Permissions would not stop root."""

    def failing(function: Callable[..., Any]) -> Callable[..., Any]:
        def call(name: Any, *arguments: Any, **options: Any) -> Any:
            if isinstance(name, str | Path) and Path(name) == path:
                raise OSError(errno.ESTALE, os.strerror(errno.ESTALE), str(name))
            return function(name, *arguments, **options)

        return call

    with pytest.MonkeyPatch.context() as patch:
        for name in ("stat", "scandir"):
            patch.setattr(os, name, failing(getattr(os, name)))
        yield


def test_only_absence_is_absence(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    (tmp_path / "circle").symlink_to("circle")
    for path in (tmp_path / name for name in (".", "file", "none", "file/below", "circle")):
        assert files.exists(path) == path.exists()
        assert files.is_file(path) == path.is_file()
        assert files.is_dir(path) == path.is_dir()
        assert files.matching(path, "f*") == list(path.glob("f*"))
        for look in (files.exists, files.is_file, files.is_dir, lambda folder: files.matching(folder, "*")):
            with unreachable(path), pytest.raises(OSError, match="Stale"):
                look(path)


def read_journal(folder: Path) -> None:
    with contextlib.closing(ProgramJournal(folder)) as journal:
        journal.saved()


BEST = {"board": {"best": {"path": "model-1", "digest": ""}}}
CASES: dict[str, Callable[[Path], object]] = {
    participation_count.MARKER_FILE: lambda state: participation_count.read_counts(state / participation_count.FILE),
    masked_tasks.BLUR_FILE: lambda state: masked_tasks._load_blur(state / masked_tasks.BLUR_FILE),
    "sums.jsonl": lambda state: masked_tasks._take_over(state / "sums.jsonl"),
    "earlier/sums.jsonl": lambda state: masked_tasks._take_over(state / "sums.jsonl"),
    "earlier": lambda state: ClientFiles(state, "uid"),
    CONTINUED: lambda state: ClientFiles(state, "uid"),
    "epoch": lambda state: StateLock(state).release(),
    "inquiry.json": lambda state: program_folder.ProgramFolder(state, "uid").load(),
    "results": lambda state: program_folder.result_files(state / "results"),
    preparation.KEPT: preparation.kept_result,
    "journal/state": lambda state: read_journal(state / "journal"),
    "best/model-1": lambda state: rewinding.forget_lost_best(dict(BEST), state),
    table.DIGEST_FILE: table.kept_digest,
    "year=2020": lambda folder: parts.find_parts(folder, TableSettings()),
    "part-00001": lambda folder: parts.find_parts(folder, TableSettings()),
    "_temporary": lambda folder: parts.check_layout(folder, has_parts=True),
    "_delta_log": lambda folder: parts.is_one_table(folder, parts.Parts([folder / "a"], True), TableSettings()),
    "more": lambda folder: parts.check_subfolders(folder, folder),
    "ca.crt": pki.Authority.create,
    "tls.key": lambda folder: pki.Authority.generate().issue(folder, pki.silo_id(pki.TRUST_DOMAIN, "a")),
    ".containerignore": lambda folder: context.find_ignore_files(folder / "Containerfile"),
    "own.dockerignore": lambda folder: context.read_rules(folder / "own.dockerignore"),
    ".dockerignore": recipe.write,
    settings.FILE: settings.read,
}


@pytest.mark.parametrize("name", CASES)
def test_the_error_is_raised(name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(continued_job.STATE_VARIABLE, str(tmp_path / "earlier"))
    monkeypatch.setenv(continued_job.JOB_VARIABLE, "earlier")
    path = tmp_path / name
    path.parent.mkdir(exist_ok=True)
    path.write_text("1")
    with unreachable(path), pytest.raises((OSError, UmbelError, masked_tasks.CodeFault), match="Stale"):
        CASES[name](tmp_path)
    assert path.read_text() == "1"


def test_a_device_keeps_its_open_job(tmp_path: Path) -> None:
    ledger = JobLedger(tmp_path, 1)
    folder = ledger.open("uid")
    ledger.charge("uid")
    with unreachable(folder), pytest.raises(CliError, match="Stale"):
        JobLedger(tmp_path, 1)
    assert JobLedger(tmp_path, 1).current == "uid"


def test_a_checkpoint_that_was_moved_aside_stays(tmp_path: Path) -> None:
    aside = tmp_path / ".checkpoint-000001.old"
    aside.mkdir()
    with unreachable(tmp_path / "checkpoint-000001"), pytest.raises(OSError, match="Stale"):
        CheckpointStore(tmp_path, "uid")
    assert aside.exists()


def test_pruning_keeps_the_privacy_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    budget = tmp_path / on_machine.STATE / "budget.json"
    budget.parent.mkdir()
    budget.touch()
    (tmp_path / on_machine.OWNER).touch()
    monkeypatch.setattr(on_machine, "_removable_paths", lambda _: [])  # the error comes after their removal
    with unreachable(budget.parent), pytest.raises(OSError, match="Stale"):
        on_machine._prune_folder(tmp_path)
    assert budget.exists()


def test_the_next_kubeconfig_does_not_take_its_place(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    named = (tmp_path / "test", tmp_path / "production")
    for path in named:
        path.touch()
    monkeypatch.setenv("KUBECONFIG", os.pathsep.join(map(str, named)))
    with unreachable(named[0]):
        assert default_kubeconfig() == named
