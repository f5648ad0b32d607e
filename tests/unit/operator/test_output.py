"""How commands write files."""

import os
from pathlib import Path

import pytest

from umbel_operator.cli.output import is_special, writing


def test_a_link_stays_and_its_target_is_replaced(tmp_path: Path) -> None:
    file, link = tmp_path / "file", tmp_path / "link"
    file.write_text("before")
    link.symlink_to(file)
    with writing(link, 0o600) as opened:
        opened.write(b"after")
        assert file.read_text() == "before"
    assert link.is_symlink()
    assert file.read_text() == "after"
    assert sorted(path.name for path in tmp_path.iterdir()) == ["file", "link"]


def test_a_pipe_is_written_to_directly(tmp_path: Path) -> None:
    pipe = tmp_path / "pipe"
    os.mkfifo(pipe)
    reader = os.open(pipe, os.O_RDONLY | os.O_NONBLOCK)
    with writing(pipe) as opened:
        opened.write(b"a key")
    assert os.read(reader, 100) == b"a key"
    os.close(reader)
    assert is_special(pipe)


def test_two_commands_that_write_one_file_do_not_mix(tmp_path: Path) -> None:
    file = tmp_path / "file"
    with writing(file) as one:
        one.write(b"1")
        with writing(file) as other:
            other.write(b"22")
        one.write(b"1")
    assert file.read_text() == "11"


def test_a_failure_keeps_the_old_file(tmp_path: Path) -> None:
    file = tmp_path / "file"
    file.write_text("before")
    with pytest.raises(TypeError), writing(file) as opened:
        opened.write("text")  # type: ignore[arg-type]
    assert file.read_text() == "before"
    assert list(tmp_path.iterdir()) == [file]
