"""A differential test: the diff lists every path that differs after a real engine has unpacked two images.

Each engine has its own temporary store. UMBEL_TEST_EXAMPLES sets the number of seeds. Keep each finding as a case in
tests/unit/operator/image_diff/test_ambiguous_layers.py.
"""

import contextlib
import itertools
import json
import os
import shutil
import stat
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from hand_made_images import Descriptor, Images, encoded, file, hard_link_to_link, layer, link, listed_paths
from images.generated_layers import image_family
from process.harness import wait_for
from umbel_cluster.processes import mortal

from umbel_operator.image_diff.layer_reader import UnreviewableImageError

pytestmark = pytest.mark.system

SEEDS = int(os.environ.get("UMBEL_TEST_EXAMPLES") or 15)

Snapshot = dict[str, tuple[object, ...]]
Unpack = Callable[[Path], Snapshot | None]  # takes an OCI archive, and returns None if the engine rejects it


def snapshot(root: Path) -> Snapshot:
    """Returns the type, mode, owner and content of each path. It follows no link."""
    found: Snapshot = {}
    for parent, folders, files in os.walk(root):
        for path in (Path(parent, name) for name in folders + files):
            with contextlib.suppress(FileNotFoundError):  # overlayfs lists a whiteout that has nothing to hide
                status = path.lstat()
                content = path.read_bytes() if stat.S_ISREG(status.st_mode) else None
                target = os.readlink(path) if stat.S_ISLNK(status.st_mode) else None
                found[f"/{path.relative_to(root)}"] = (
                    oct(status.st_mode),
                    status.st_uid,
                    status.st_gid,
                    content,
                    target,
                )
    return found


def run(*command: str | Path, check: bool = True) -> subprocess.CompletedProcess[str]:
    result = subprocess.run(command, capture_output=True, text=True)
    assert result.returncode == 0 or not check, result.stderr
    return result


@contextlib.contextmanager
def buildah(store: Path, driver: str) -> Iterator[Unpack]:
    """buildah shares its storage library with podman and CRI-O."""
    command = ["buildah", f"--root={store}/root", f"--runroot={store}/run", f"--storage-driver={driver}"]

    def unpack(archive: Path) -> Snapshot | None:
        if run(*command, "from", "--name=unpacked", f"oci-archive:{archive}", check=False).returncode:
            return None
        try:
            return snapshot(Path(run(*command, "mount", "unpacked").stdout.strip()))
        finally:
            run(*command, "rm", "unpacked")

    try:
        yield unpack
    finally:
        run("umount", "--lazy", store / "root/overlay", check=False)


@contextlib.contextmanager
def containerd(store: Path, snapshotter: str) -> Iterator[Unpack]:
    address = f"--address={store}/socket"
    plugins = ["io.containerd.grpc.v1.cri", "io.containerd.internal.v1.opt"]  # they use folders of the machine
    (store / "config").write_text(f"version = 2\ndisabled_plugins = {json.dumps(plugins)}\n")
    daemon = ["containerd", f"--config={store}/config", f"--root={store}/root", f"--state={store}/run", address]
    numbers = itertools.count()

    def unpack(archive: Path) -> Snapshot | None:
        root = store / f"mount{next(numbers)}"
        root.mkdir()
        name = f"localhost/unpacked:{root.name}"
        options = [f"--snapshotter={snapshotter}", "--platform=linux/amd64"]
        if run("ctr", address, "images", "import", *options, f"--index-name={name}", archive, check=False).returncode:
            return None
        # Without --rw, a lone layer would be mounted with its whiteouts visible.
        run("ctr", address, "images", "mount", "--rw", *options, name, root)
        try:
            return snapshot(root)
        finally:
            run("umount", root)

    with (store / "log").open("w") as log, subprocess.Popen(mortal(daemon), stdout=log, stderr=log) as server:
        try:
            wait_for(lambda: "successfully booted" in (store / "log").read_text(), "containerd")
            yield unpack
        finally:
            server.kill()


@pytest.fixture(params=["buildah-overlay", "buildah-vfs", "containerd-overlayfs", "containerd-native"])
def unpack(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Unpack]:
    engine, driver = request.param.split("-")
    store = tmp_path_factory.mktemp("store")
    with {"buildah": buildah, "containerd": containerd}[engine](store, driver) as function:
        yield function
    shutil.rmtree(store)


def oci_archive(images: Images, image: Descriptor) -> bytes:
    blobs = (
        file(f"blobs/{digest.replace(':', '/')}", data) for digest, data in (images.blobs | images.manifests).items()
    )
    index = file("index.json", json.dumps({"schemaVersion": 2, "manifests": [image]}))
    return layer(file("oci-layout", '{"imageLayoutVersion": "1.0.0"}'), index, *blobs)


def test_every_changed_path_is_listed_or_the_image_is_rejected(unpack: Unpack, tmp_path: Path) -> None:
    archive = tmp_path / "image.tar"
    differing_pairs = 0
    missed = []
    for seed in range(SEEDS):
        images = Images()
        family = [images.image(*layers) for layers in image_family(seed)]
        listed = {}
        for old, new in itertools.permutations(range(len(family)), 2):
            with contextlib.suppress(UnreviewableImageError):
                listed[old, new] = listed_paths(images.diff(family[old], family[new]))
        snapshots = {}
        for number in set(itertools.chain(*listed)):
            archive.write_bytes(oci_archive(images, family[number]))
            snapshots[number] = unpack(archive)
        for (old, new), paths in listed.items():
            before, after = snapshots[old], snapshots[new]
            if before is None or after is None:
                continue
            differing_pairs += before != after
            for path in sorted({path for path, _ in before.items() ^ after.items()} - paths):
                missed.append(f"seed {seed}, images {old} and {new}: {path}: {before.get(path)} -> {after.get(path)}")
    print(f"compared {differing_pairs} pairs of images that differ")
    assert not missed, "\n".join(missed)
    assert differing_pairs > 3 * SEEDS, "the diff or the engine rejects too many images for this test to be useful"


def test_a_hard_link_to_a_symbolic_link_does_not_follow_it(unpack: Unpack, tmp_path: Path) -> None:
    images = Images()
    linked = encoded(file("code")) + encoded(link("a", "code")) + hard_link_to_link("b", "a") + bytes(1024)
    archive = tmp_path / "image.tar"
    archive.write_bytes(oci_archive(images, images.image(linked)))
    found = unpack(archive)
    assert found is not None
    assert found["/a"] == found["/b"] == ("0o120777", 0, 0, None, "code")
    assert found["/code"] == ("0o100644", 0, 0, b"", None)
