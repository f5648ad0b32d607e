"""A silo's copy of the job's code against the server's."""

import shutil
from collections.abc import Mapping
from pathlib import Path

import pytest

from umbel.client.connection.code_check import CodeCheck
from umbel.common.contracts.job_code import digest_of
from umbel.server.code_check import served_digests, warn_of_other_code


@pytest.fixture
def digests(tmp_path: Path) -> Mapping[str, str]:
    """Those of an image, of which the folder ``silo`` is a copy."""
    (tmp_path / "image/nets").mkdir(parents=True)
    for name in ("train.py", "nets/unet.py", "notes.txt"):
        (tmp_path / "image" / name).write_text(f"# {name}\n")
    shutil.copytree(tmp_path / "image", tmp_path / "silo")
    return served_digests("train.py --epochs 3", (str(tmp_path / "image"),))


def check_in(*folders: Path) -> CodeCheck:
    return CodeCheck("train.py --epochs 3", list(map(str, folders)))


def test_line_ends_other_files_and_other_jobs_do_not_count(digests: Mapping[str, str], tmp_path: Path) -> None:
    (tmp_path / "silo/train.py").write_bytes(b"# train.py\r\n")
    (tmp_path / "silo/notes.txt").write_text("mine")
    (tmp_path / "silo/added.py").touch()
    (tmp_path / "other/nets").mkdir(parents=True)
    (tmp_path / "other/nets/unet.py").touch()
    assert set(digests) == {"train.py", "nets/unet.py"}
    assert not check_in(tmp_path / "other", tmp_path / "silo").differs_from(digests)


def test_the_log_names_the_files_once(
    digests: Mapping[str, str], tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    (tmp_path / "silo/train.py").write_text("# last week's\n")
    (tmp_path / "silo/nets/unet.py").unlink()
    check = check_in(tmp_path / "silo")
    assert check.differs_from(digests)
    assert check.differs_from({"train.py": digest_of(tmp_path / "silo/train.py")}), "a second guess learns nothing"
    (message,) = caplog.messages
    assert f"nets/unet.py is missing, {tmp_path}/silo/train.py differs;" in message


@pytest.mark.usefixtures("digests")
@pytest.mark.parametrize("name", ["../image/train.py", "notes.txt", "{tmp}/image/train.py"])
def test_a_server_learns_nothing_about_other_files(name: str, tmp_path: Path) -> None:
    assert not check_in(tmp_path / "silo").differs_from({name.format(tmp=tmp_path): "a wrong guess"})


def test_installed_code_has_no_digests(tmp_path: Path) -> None:
    assert not check_in(tmp_path).differs_from({})
    assert served_digests("installed.client:app", (str(tmp_path),)) == {}


def test_the_warning_names_the_silos() -> None:
    assert warn_of_other_code(set()) == {}
    assert warn_of_other_code({"west", "east"})["OtherCode"].startswith("the code in east, west differs from")
