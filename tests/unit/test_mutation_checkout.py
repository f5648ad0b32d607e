"""`make mutants SINCE=COMMIT` finds exactly the changed source lines, and never reuses results for other code."""

import os
import runpy
from pathlib import Path
from types import SimpleNamespace

import pytest

checkout = SimpleNamespace(**runpy.run_path(str(Path(__file__).parents[2] / "hack/mutation/checkout.py")))
MODULE = "runtime/umbel/rounds/a.py"


def write(root: Path, path: str, words: str) -> None:
    (root / path).parent.mkdir(parents=True, exist_ok=True)
    (root / path).write_text("".join(f"{word}\n" for word in words.split(",")))


def commit(root: Path) -> None:
    checkout.git(root, "add", ".")
    checkout.git(root, "-c", "user.name=test", "-c", "user.email=test@example.org", "commit", "-qm", "change")


@pytest.fixture
def root(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", os.devnull)
    checkout.git(tmp_path, "init", "-q")
    write(tmp_path, ".gitignore", "build")
    write(tmp_path, MODULE, "a,b,c,d,e,f")
    commit(tmp_path)
    return tmp_path


def test_committed_uncommitted_and_untracked_source_lines_count(root: Path) -> None:
    write(root, MODULE, "a,++ like a header,c,d,e,f")
    for other in ("tests/test_a.py", "runtime/umbel/wire/umbel_pb2.py", "runtime/umbel/notes.txt"):
        write(root, other, "x")
    commit(root)
    write(root, MODULE, "a,++ like a header,c,e,f,g,h")
    write(root, "operator/umbel_operator/new.py", "y,z")
    assert checkout.changed_lines(root, "HEAD~1") == {MODULE: [2, 6, 7], "operator/umbel_operator/new.py": [1, 2]}


@pytest.mark.parametrize("command", [("mv", MODULE, "runtime/umbel/b.py"), ("rm", MODULE)])
def test_moved_and_deleted_files_do_not(root: Path, command: tuple[str, ...]) -> None:
    checkout.git(root, *command)
    assert checkout.changed_lines(root, "HEAD") == {}


@pytest.mark.parametrize("since", ["no-such-branch", "--all", MODULE])
def test_an_unknown_commit_is_rejected(root: Path, since: str) -> None:
    with pytest.raises(checkout.MutationError, match=f"SINCE: {since} is not a commit"):
        checkout.changed_lines(root, since)


@pytest.mark.parametrize(
    ("edited", "settings", "is_valid"),
    [("build/ignored", 1, True), ("build/ignored", 2, False), (MODULE, 1, False), ("tests/test_new.py", 1, False)],
)
def test_results_are_kept_only_for_the_same_inputs(root: Path, edited: str, settings: int, is_valid: bool) -> None:
    work = root / "build/mutants"
    assert not checkout.take_snapshot(root, work, 1)
    (work / "results.json").touch()
    write(root, edited, "f,e,d,c,b,a")
    assert checkout.take_snapshot(root, work, settings) == is_valid
    assert (work / "results.json").exists() == is_valid
    assert (work / "checkout" / MODULE).read_text() == (root / MODULE).read_text()
