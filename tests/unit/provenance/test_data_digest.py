"""The digest of a dataset."""

import contextlib
import os
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from umbel.provenance import data_digest
from umbel.provenance.data_digest import DataDigest, digest_dataset, start_digest

SHA256_OF_ABC = "sha256:ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"  # FIPS 180-2


@pytest.fixture
def scans(tmp_path: Path) -> Path:
    (tmp_path / "scans" / "ill").mkdir(parents=True)
    (tmp_path / "scans" / "ill" / "1.nii").write_text("abc")
    (tmp_path / "scans" / "labels.csv").write_text("1,ill")
    return tmp_path / "scans"


def test_a_file_has_its_sha256(scans: Path) -> None:
    assert start_digest(scans / "ill" / "1.nii").result() == DataDigest(SHA256_OF_ABC, "content")


def test_a_file_of_several_blocks_has_its_sha256(tmp_path: Path) -> None:
    (file := tmp_path / "large").write_bytes(b"a" * 1_000_000)  # FIPS 180-2
    assert digest_dataset(file).value == "sha256:cdc76e5c9914fb9281a1c7e284d73e67f1809a48a497200e046d39ccc7112cd0"


def test_a_copy_in_another_place_has_the_same_digest(scans: Path) -> None:
    copy = shutil.copytree(scans, scans.with_name("copy"))
    os.utime(copy / "labels.csv", (0, 0))
    assert digest_dataset(copy).value == digest_dataset(scans).value is not None


def test_the_order_in_which_a_folder_is_listed_does_not_count(scans: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each file system has its own order, so a stand-in gives the opposite of this one's."""
    before = digest_dataset(scans)
    scandir = os.scandir
    with monkeypatch.context() as patch:
        patch.setattr(os, "scandir", lambda folder: contextlib.nullcontext(reversed(list(scandir(folder)))))
        after = digest_dataset(scans)
    assert after.value == before.value is not None


@pytest.mark.parametrize(
    "change",
    [
        lambda scans: (scans / "ill" / "1.nii").write_text("abd"),
        lambda scans: (scans / "ill").rename(scans / "well"),
        lambda scans: (scans / "ill" / "2.nii").touch(),
        lambda scans: (scans / "labels.csv").unlink(),
    ],
)
def test_each_change_gives_another_digest(scans: Path, change: Callable[[Path], object]) -> None:
    before = digest_dataset(scans)
    change(scans)
    assert digest_dataset(scans).value not in (before.value, None)


@pytest.mark.parametrize("dataset", ["", "labels.csv"])
def test_of_a_large_dataset_only_names_and_sizes_count(scans: Path, dataset: str) -> None:
    os.truncate(scans / "labels.csv", 2**30 + 1)  # a sparse file
    before = digest_dataset(scans / dataset)
    assert before.covers == "names and sizes"
    with (scans / "labels.csv").open("r+") as file:
        file.write("2")
    assert digest_dataset(scans / dataset) == before
    os.truncate(scans / "labels.csv", 2**30 + 2)
    assert digest_dataset(scans / dataset) != before


def test_links_are_followed_but_not_in_circles_and_pipes_are_not_read(scans: Path) -> None:
    (scans / "ill" / "up").symlink_to(scans)
    (scans / "ill" / "broken").symlink_to("nowhere")
    os.mkfifo(scans / "pipe")
    linking = scans.with_name("linking")
    linking.mkdir()
    (linking / "scans").symlink_to(scans)
    before = digest_dataset(linking)
    (scans / "ill" / "1.nii").write_text("abd")
    assert digest_dataset(linking).value not in (before.value, None)


def test_a_dataset_without_a_digest_says_why(scans: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert digest_dataset(None).describe() == {"digest": None, "noDigestBecause": "the dataset has no path"}
    assert "No such file" in digest_dataset(scans / "absent").none_because
    monkeypatch.setattr(data_digest, "MAX_ENTRIES", 3)
    assert digest_dataset(scans).value
    (scans / "run").mkdir()
    assert digest_dataset(scans) == DataDigest(None, none_because="the dataset has more than 3 entries")
    os.mkfifo(scans / "run" / "pipe")
    assert "has no files" in digest_dataset(scans / "run").none_because
    assert "neither a file nor a folder" in digest_dataset(scans / "run" / "pipe").none_because


def test_a_snapshot_has_the_digest_of_its_values(scans: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("UMBEL_SNAPSHOT_DIGEST", SHA256_OF_ABC)
    assert digest_dataset(scans / "labels.csv") == DataDigest(SHA256_OF_ABC, "values")
