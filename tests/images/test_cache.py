"""The tests' own image cache never serves old code. With real buildah, a tiny checkout and an empty cache."""

import json
import subprocess
import tarfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from umbel_cluster import archives, base, images

pytestmark = pytest.mark.system

FROM_BASE = "ARG BASE\nFROM ${BASE}\n"


@pytest.fixture
def checkout(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    root = tmp_path / "checkout"
    files = {
        "runtime/umbel.py": "old",
        "constraints.txt": "torch==1",
        "client_image/Containerfile": f"{FROM_BASE}COPY runtime /\n",
        "job/Containerfile": f"{FROM_BASE}COPY train.py /\n",
        "job/train.py": "first",
        "python": "",
    }
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    tiny_base = archives.of_program(tmp_path / "base.tar", base.REFERENCE, root / "python")
    monkeypatch.setenv("UMBEL_CACHE", str(tmp_path / "cache"))
    monkeypatch.setattr(base, "archive", lambda: tiny_base)
    monkeypatch.setattr(images, "CHECKOUT", root)
    # The tiny base has no pip, so the frameworks' layer ends after its COPY.
    monkeypatch.setattr(images, "FRAMEWORKS_CONTAINERFILE", images.FRAMEWORKS_CONTAINERFILE.partition("RUN")[0])
    yield root
    subprocess.run(
        ["umount", "--lazy", images.store() / "overlay"], capture_output=True
    )  # buildah may leave it mounted


def read_image(path: Path) -> tuple[dict[str, str], list[str]]:
    """Returns the image's files by base name, and the digests of its layers."""
    files = {}
    with tarfile.open(path) as archive:
        manifest = json.load(archives.read(archive, archives.named(path)[1].partition("@")[2]))
        digests = [layer["digest"] for layer in manifest["layers"]]
        for digest in digests:
            with tarfile.open(fileobj=archives.read(archive, digest)) as layer:
                files |= {
                    Path(file.name).name: layer.extractfile(file).read().decode() for file in layer if file.isfile()
                }
    return files, digests


def test_an_edit_that_was_reverted_is_not_in_a_new_image(checkout: Path) -> None:
    images.example(checkout / "job")
    (checkout / "runtime/umbel.py").write_text("new")
    assert read_image(images.client())[0]["umbel.py"] == "new"
    (checkout / "runtime/umbel.py").write_text("old")
    (checkout / "job/train.py").write_text("second")
    files, _ = read_image(images.example(checkout / "job"))
    assert (files["umbel.py"], files["train.py"]) == ("old", "second")


def test_the_frameworks_layer_outlives_an_edit_of_umbel_but_not_of_the_constraints(checkout: Path) -> None:
    first = images.example(checkout / "job", ["torch"])
    assert images.example(checkout / "job", ["torch"]) == first
    (checkout / "runtime/umbel.py").write_text("new")
    files, layers = read_image(images.example(checkout / "job", ["torch"]))
    assert files["umbel.py"] == "new"
    assert layers[:2] == read_image(first)[1][:2]
    (checkout / "constraints.txt").write_text("torch==2")
    assert read_image(images.example(checkout / "job", ["torch"]))[0]["constraints.txt"] == "torch==2"
