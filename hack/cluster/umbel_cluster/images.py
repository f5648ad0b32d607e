"""Builds Umbel's images and the examples' images with buildah, for the tests and the demo.

Each image is cached under a fingerprint of its inputs, which include its parent image.
"""

import contextlib
import fcntl
import hashlib
import os
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

from . import archives, base, pip
from .tools import CHECKOUT, ClusterError, cache, installed

VERSION = tomllib.loads((CHECKOUT / "pyproject.toml").read_text())["project"]["version"]
CLIENT = "registry.local/umbel:dev"
CONTROL = f"registry.local/umbel-control:{VERSION}"  # what the charts install, unless told otherwise
ANALYSIS = "registry.local/umbel-analysis:dev"  # likewise
SOURCES = ["runtime", "pyproject.toml", "constraints.txt", "README.md", "LICENSE"]
CONTROL_SOURCES = [*SOURCES, "operator"]
KEPT = 2
# client_image/Containerfile adds Umbel to this virtual environment.
FRAMEWORKS_CONTAINERFILE = """\
ARG BASE
FROM ${{BASE}}
COPY constraints.txt /opt/umbel/
RUN python3 -m venv /opt/umbel && /opt/umbel/bin/pip install --disable-pip-version-check --no-cache-dir \\
    -c /opt/umbel/constraints.txt {packages}
"""


def client() -> Path:
    """The image that server and clients run."""
    return _own(CLIENT, "client_image", SOURCES)


def client_with(frameworks: Sequence[str]) -> str:
    """Builds the client image on top of a layer with these packages, and returns the image's name in `store`.

    buildah reuses that layer until constraints.txt changes. No archive is written, because torch alone takes 5 GB.
    """
    with _building(), tempfile.TemporaryDirectory(prefix="umbel-frameworks-") as temporary:
        containerfile = Path(temporary, "Containerfile")
        containerfile.write_text(FRAMEWORKS_CONTAINERFILE.format(packages=" ".join(frameworks)))
        parent = f"registry.local/{'-'.join(frameworks)}:dev"
        _build(parent, containerfile, CHECKOUT, _load(base.archive()))
        repository = f"registry.local/umbel-{'-'.join(frameworks)}"
        identifier = _build(f"{repository}:dev", CHECKOUT / "client_image/Containerfile", CHECKOUT, parent)
        # Another checkout may move the tag `dev`.
        name = f"{repository}:{identifier[:16]}"
        _buildah("tag", identifier, name)
        return name


def store() -> Path:
    """Returns buildah's image store, which all checkouts share."""
    return cache() / "buildah/root"


def control() -> Path:
    """The image that the hub's operator and a silo's agent run."""
    return _own(CONTROL, "control_image", CONTROL_SOURCES)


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


def example(folder: Path, frameworks: Sequence[str] = ()) -> Path:
    """Builds the folder's Containerfile on the client image, and returns the archive of `reference(folder)`."""
    folder = folder.resolve()
    below = client_with(frameworks) if frameworks else client()
    with _building():
        return _archive(reference(folder), folder / "Containerfile", folder, [folder], below)


def push(archive: Path, image: str, options: list[str]) -> str:
    """Pushes an archive's image to any registry, with these options of `buildah push`. Returns its digest there."""
    identifier = _pull(archive)
    with tempfile.NamedTemporaryFile("r") as digest:
        _buildah("push", "--quiet", f"--digestfile={digest.name}", *options, identifier, f"docker://{image}")
        return Path(digest.name).read_text().strip()


def _archive(reference: str, containerfile: Path, context: Path, made_of: list[Path], below: Path | str) -> Path:
    """Returns an image's archive, and builds it unless it is cached.

    Args:
        below: The parent image, as an archive or as a name in `store`. Either name must change with the content.
    """
    inputs = [Path(__file__), *made_of]
    parent_key = below.name if isinstance(below, Path) else below
    key = fingerprint(inputs, parent_key)
    name = reference.partition("/")[2].replace(":", "-")
    path = cache() / f"images/{name}-{key}.tar"
    if path.exists():
        os.utime(path)
        return path
    _build(reference, containerfile, context, _load(below) if isinstance(below, Path) else below)
    if fingerprint(inputs, parent_key) != key:  # a file was edited during the build
        return _archive(reference, containerfile, context, made_of, below)
    with tempfile.TemporaryDirectory(prefix="umbel-image-") as temporary:
        # Only for dir: does buildah leave layers uncompressed. Compressing them takes longer than the build.
        _buildah("push", "--disable-compression", "--format=oci", reference, f"dir:{temporary}/image")
        archives.pack(path, reference, Path(temporary, "image"))
    for old in sorted(path.parent.glob(f"{name}-*.tar"), key=os.path.getmtime)[:-KEPT]:
        old.unlink()
    return path


def _build(reference: str, containerfile: Path, context: Path, parent: str) -> str:
    """Builds an image in `store`, and returns its id."""
    print(f"==> building {reference}", file=sys.stderr, flush=True)
    with tempfile.TemporaryDirectory(prefix="umbel-image-") as temporary:
        workspace = Path(temporary)
        (workspace / "pip").mkdir()
        _buildah(
            *("build", "--isolation=chroot", "--layers", "--pull-never", f"--build-arg=BASE={parent}"),
            *pip.volumes(workspace / "pip"),
            *(f"--iidfile={workspace}/id", f"--tag={reference}", f"--file={containerfile}", str(context)),
        )
        return (workspace / "id").read_text().strip().removeprefix("sha256:")


def _load(archive: Path) -> str:
    """Points the archive's tag at its image, since a build of other sources may have moved the tag. Returns the tag."""
    name, _ = archives.named(archive)
    _buildah("tag", _pull(archive), name)
    return name


def _pull(archive: Path) -> str:
    """Copies the archive's image into `store` unless it is there, and returns its id."""
    identifier = archives.identifier(archive)
    if identifier not in _buildah("images", "--all", "--quiet", "--no-trunc").split():
        _buildah("pull", "--quiet", f"oci-archive:{archive}")
    return identifier


def _buildah(*args: str) -> str:
    own = ["--root", str(store()), "--runroot", str(store().with_name("run")), "--storage-driver", "overlay"]
    done = subprocess.run([installed("buildah"), *own, *args], capture_output=True, text=True)
    if done.returncode:
        output = "\n".join((done.stdout + done.stderr).splitlines()[-30:])
        raise ClusterError(f"buildah {args[0]} failed:\n{output}")
    return done.stdout.strip()


@contextlib.contextmanager
def _building() -> Iterator[None]:
    """One at a time: a second test process finds the first one's images."""
    (cache() / "images").mkdir(parents=True, exist_ok=True)
    with (cache() / "images/.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def fingerprint(paths: Iterable[Path], *others: str) -> str:
    """Returns a cache key for these strings, and for the names, modes and contents of these files and folders."""
    digest = hashlib.sha256(repr(others).encode())
    for path in paths:
        for file in sorted(path.rglob("*")) if path.is_dir() else [path]:
            if file.is_file() and "__pycache__" not in file.parts:
                digest.update(f"{file.relative_to(path.parent)}\0{file.stat().st_mode}\0".encode())
                digest.update(file.read_bytes())
    return digest.hexdigest()[:16]
