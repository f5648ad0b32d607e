"""Our images: client_image/ and control_image/ over the base image, and over the client's each example's Containerfile.

Built by buildah into OCI archives, kept by a hash of what they are made of.
"""

from __future__ import annotations

import contextlib
import fcntl
import hashlib
import os
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Iterable, Iterator
from pathlib import Path

from . import archives, base, pip
from .tools import CHECKOUT, ClusterError, cache, installed

VERSION = tomllib.loads((CHECKOUT / "pyproject.toml").read_text())["project"]["version"]
CLIENT = "registry.local/umbel:dev"
CONTROL = f"registry.local/umbel-control:{VERSION}"  # what the charts install, unless told otherwise
ANALYSIS = "registry.local/umbel-analysis:dev"  # likewise
SOURCES = ["runtime", "pyproject.toml", "constraints.txt", "README.md", "LICENSE"]
KEPT = 2


def client() -> Path:
    """The image that server and clients run."""
    return _own(CLIENT, "client_image", SOURCES)


def control() -> Path:
    """The image that the hub's operator and a silo's agent run."""
    return _own(CONTROL, "control_image", [*SOURCES, "operator"])


def analysis() -> Path:
    """The image of analyses."""
    folder, below = CHECKOUT / "analysis_image", client()
    with _building():
        return _archive(ANALYSIS, folder / "Containerfile", folder, [folder], below)


def earlier_control(sources: Path, version: str) -> Path:
    """The control image with the packages of an earlier release, which are in `sources`, and today's dependencies."""
    install = "pip install --disable-pip-version-check --no-deps --no-build-isolation /src /src/operator"
    lines = ("ARG BASE", "FROM ${BASE}", "USER 0", "COPY . /src", f"RUN PIP_CONSTRAINT= {install}", "USER 65532:65532")
    (sources / "Containerfile").write_text("\n".join(lines))
    below = control()
    with _building():
        return _archive(f"registry.local/umbel-control:{version}", sources / "Containerfile", sources, [sources], below)


def _own(reference: str, folder: str, sources: list[str]) -> Path:
    made_of = [CHECKOUT / name for name in (folder, *sources)]
    with _building():
        return _archive(reference, CHECKOUT / folder / "Containerfile", CHECKOUT, made_of, base.archive())


def reference(folder: Path) -> str:
    return f"registry.local/umbel-{folder.resolve().name}:dev"


def example(folder: Path) -> Path:
    """FROM our image plus the code in `folder`, by its `reference`."""
    folder = folder.resolve()
    below = client()
    with _building():
        return _archive(reference(folder), folder / "Containerfile", folder, [folder], below)


def push(archive: Path, image: str, options: list[str]) -> str:
    """Pushes an archive's image to any registry, with these options of `buildah push`. Returns its digest there."""
    identifier = archives.identifier(archive)
    if identifier not in _buildah("images", "--quiet", "--no-trunc").split():
        _buildah("pull", "--quiet", f"oci-archive:{archive}")
    with tempfile.NamedTemporaryFile("r") as digest:
        _buildah("push", "--quiet", f"--digestfile={digest.name}", *options, identifier, f"docker://{image}")
        return Path(digest.name).read_text().strip()


def _archive(reference: str, containerfile: Path, context: Path, made_of: list[Path], below: Path) -> Path:
    key = _hash([Path(__file__), *made_of], below.name)
    name = reference.partition("/")[2].replace(":", "-")
    path = cache() / f"images/{name}-{key}.tar"
    if path.exists():
        os.utime(path)
        return path
    print(f"==> building {reference}", file=sys.stderr, flush=True)
    with tempfile.TemporaryDirectory(prefix="umbel-image-") as temporary:
        workspace = Path(temporary)
        (workspace / "pip").mkdir()
        parent, _ = archives.named(below)
        _present(parent, below)
        _buildah(
            *("build", "--isolation=chroot", "--layers", "--pull-never", f"--build-arg=BASE={parent}"),
            *pip.volumes(workspace / "pip"),
            *(f"--tag={reference}", f"--file={containerfile}", str(context)),
        )
        # Only for dir: does buildah leave layers uncompressed. Compressing them takes longer than the build.
        _buildah("push", "--disable-compression", "--format=oci", reference, f"dir:{workspace}/image")
        archives.pack(path, reference, workspace / "image")
    for old in sorted(path.parent.glob(f"{name}-*.tar"), key=os.path.getmtime)[:-KEPT]:
        old.unlink()
    return path


def _present(reference: str, archive: Path) -> None:
    """The image below is what FROM means by its name."""
    note = cache() / "buildah/present" / reference.replace("/", "_")
    if note.exists() and note.read_text() == archive.name:
        return
    pulled = _buildah("pull", "--quiet", f"oci-archive:{archive}").splitlines()[-1]
    _buildah("tag", pulled, reference)
    note.parent.mkdir(parents=True, exist_ok=True)
    note.write_text(archive.name)


def _buildah(*args: str) -> str:
    storage = cache() / "buildah"
    own = ["--root", str(storage / "root"), "--runroot", str(storage / "run"), "--storage-driver", "overlay"]
    done = subprocess.run([installed("buildah"), *own, *args], capture_output=True, text=True)
    if done.returncode:
        said = "\n".join((done.stdout + done.stderr).splitlines()[-30:])
        raise ClusterError(f"buildah {args[0]} failed:\n{said}")
    return done.stdout.strip()


@contextlib.contextmanager
def _building() -> Iterator[None]:
    """One at a time: a second test process finds the first one's images."""
    (cache() / "images").mkdir(parents=True, exist_ok=True)
    with (cache() / "images/.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def _hash(paths: Iterable[Path], *others: str) -> str:
    digest = hashlib.sha256(repr(others).encode())
    for path in paths:
        for file in sorted(path.rglob("*")) if path.is_dir() else [path]:
            if file.is_file() and "__pycache__" not in file.parts:
                digest.update(f"{file.relative_to(path.parent)}\0{file.stat().st_mode}\0".encode())
                digest.update(file.read_bytes())
    return digest.hexdigest()[:16]
