"""A replaced file has the old content or the new, never a mixture."""

import errno
import itertools
from pathlib import Path

import pytest
from unit.server import disk

from umbel.common import files


def test_content_is_replaced_and_nothing_else_is_left(tmp_path: Path) -> None:
    files.replace(tmp_path / "a", b"old")
    files.replace(tmp_path / "a", b"new")
    assert {path.name: path.read_bytes() for path in tmp_path.iterdir()} == {"a": b"new"}


def test_a_full_disk_is_reported_for_the_file_that_is_written(tmp_path: Path) -> None:
    with pytest.raises(OSError, match="No space") as caught, files.beside(tmp_path / "model") as temporary:
        raise OSError(errno.ENOSPC, "No space", "checkpoint", None, str(temporary))  # as shutil.copyfile does
    assert (caught.value.errno, caught.value.filename) == (errno.ENOSPC, str(tmp_path / "model"))


def test_a_failure_anywhere_leaves_the_old_or_the_new(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = tmp_path / "a"
    seen = set()
    for n in itertools.count(1):
        files.replace(path, b"old", durable=True)
        try:
            with disk.failing(monkeypatch, n, disk.no_space):
                files.replace(path, b"new", durable=True)
        except OSError:
            seen.add(path.read_bytes())
            assert [p.name for p in tmp_path.iterdir()] == ["a"]
        else:
            break
    assert path.read_bytes() == b"new"
    assert seen <= {b"old", b"new"}
    assert b"old" in seen


def test_a_crash_anywhere_leaves_the_old_or_the_new(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for n in itertools.count(1):
        directory, left = tmp_path / f"{n}", tmp_path / f"{n}-left"
        directory.mkdir()
        files.replace(directory / "a", b"old", durable=True)
        with disk.failing(monkeypatch, n, disk.copying(directory, left)) as counted:
            files.replace(directory / "a", b"new", durable=True)
        if not counted.failed:
            break
        assert (left / "a").read_bytes() in (b"old", b"new")
    assert n == 5, "write, fsync, rename, fsync of the folder"


def test_a_file_is_synced_before_the_block_ends(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with disk.failing(monkeypatch, 0, disk.broken) as counted:
        with files.synced(tmp_path / "a") as file:
            file.write(b"x")
            assert counted.operations == 1
        assert counted.operations == 2


def test_a_failed_writer_leaves_the_old_content_and_no_other_file(tmp_path: Path) -> None:
    path = tmp_path / "a"
    files.replace(path, b"old")
    with pytest.raises(TypeError), files.replacing(path) as file:
        file.write("text")  # type: ignore[arg-type]
    assert {each.name: each.read_bytes() for each in tmp_path.iterdir()} == {"a": b"old"}


def test_what_a_killed_writer_left_is_removed_by_the_next_one_with_its_mark(tmp_path: Path) -> None:
    (tmp_path / ".a.copy.tmp").write_bytes(b"half")
    with files.replacing(tmp_path / "a", mark="copy") as file:
        file.write(b"new")
    assert {each.name: each.read_bytes() for each in tmp_path.iterdir()} == {"a": b"new"}


def test_a_private_file_is_its_owners_alone_whatever_the_old_one_was(tmp_path: Path) -> None:
    path = tmp_path / "key"
    path.write_bytes(b"old")
    path.chmod(0o644)
    files.write_private(path, b"new")
    assert path.stat().st_mode & 0o777 == 0o600


def test_a_stamp_tells_a_replaced_a_changed_and_a_missing_file_from_the_old_one(tmp_path: Path) -> None:
    path = tmp_path / "a"
    assert files.stamp(path) is None
    files.replace(path, b"old")
    first = files.stamp(path)
    assert first == files.stamp(path)
    files.replace(path, b"new")
    second = files.stamp(path)
    path.write_bytes(b"longer")
    assert len({None, first, second, files.stamp(path)}) == 4
