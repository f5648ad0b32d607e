"""Container images without a builder: one layer, written as an OCI archive."""

import hashlib
import io
import json
import platform
import tarfile
from collections.abc import Iterable
from pathlib import Path
from typing import IO, Any

ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}
CONTAINERD_NAME = "io.containerd.image.name"


def write(path: Path, reference: str, layer: Path, config: dict[str, Any]) -> Path:
    """`layer` is a plain tar of the root file system; `config` is what a Containerfile would say."""
    digest, size = _digest(layer), layer.stat().st_size
    image = {
        "architecture": ARCHITECTURES[platform.machine()],
        "os": "linux",
        "config": config,
        "rootfs": {"type": "layers", "diff_ids": [digest]},
        "history": [{"created_by": reference}],  # buildah counts layers by it
    }
    media = "application/vnd.oci.image"
    described = json.dumps(image).encode()
    manifest = json.dumps(
        {
            "schemaVersion": 2,
            "mediaType": f"{media}.manifest.v1+json",
            "config": _descriptor(f"{media}.config.v1+json", described),
            "layers": [{"mediaType": f"{media}.layer.v1.tar", "digest": digest, "size": size}],
        }
    ).encode()
    unfinished = path.with_suffix(".part")
    with tarfile.open(unfinished, "w") as archive:
        _add_manifest(archive, manifest, reference)
        _add(archive, _blob(_hash(described)), described)
        archive.add(layer, _blob(digest))
    unfinished.rename(path)
    return path


def pack(path: Path, reference: str, folder: Path) -> Path:
    """Writes the archive of an image that was pushed to `dir:folder`, under the name that containerd knows it by."""
    manifest = (folder / "manifest.json").read_bytes()
    parts = json.loads(manifest)
    unfinished = path.with_suffix(".part")
    with tarfile.TarFile(unfinished, "w", copybufsize=2**20) as archive:
        _add_manifest(archive, manifest, reference)
        for digest in sorted({part["digest"] for part in (parts["config"], *parts["layers"])}):
            archive.add(folder / digest.partition(":")[2], _blob(digest))
    unfinished.rename(path)
    return path


def copy_without(path: Path, target: Path, digests: Iterable[str]) -> None:
    """Copies the archive, but for the blobs with these digests."""
    left_out = set(map(_blob, digests))
    with tarfile.open(path) as archive, tarfile.TarFile(target, "w", copybufsize=2**20) as copy:
        for member in archive:
            if member.name not in left_out:
                copy.addfile(member, archive.extractfile(member))


def named(path: Path) -> tuple[str, str]:
    """Returns two references to the archive's image: by tag and by digest."""
    with tarfile.open(path) as archive:
        index = archive.extractfile("index.json")
        assert index is not None
        (descriptor,) = json.load(index)["manifests"]
    reference: str = descriptor["annotations"][CONTAINERD_NAME]
    return reference, f"{reference.rpartition(':')[0]}@{descriptor['digest']}"


def identifier(path: Path) -> str:
    """Returns the digest of the image's configuration, by which a builder knows the image."""
    with tarfile.open(path) as archive:
        return str(json.load(read(archive, named(path)[1].partition("@")[2]))["config"]["digest"])


def read(archive: tarfile.TarFile, digest: str) -> IO[bytes]:
    """Opens a manifest, a configuration or a layer of the archive."""
    content = archive.extractfile(_blob(digest))
    assert content is not None
    return content


def of_program(path: Path, reference: str, program: Path, *arguments: str) -> Path:
    """Writes an image that contains one static program."""
    layer = path.with_suffix(".layer")
    with tarfile.open(layer, "w") as tar:
        info = tar.gettarinfo(program, program.name)
        info.uid = info.gid = info.mtime = 0
        info.uname = info.gname = ""
        info.mode = 0o755
        with program.open("rb") as content:
            tar.addfile(info, content)
    write(path, reference, layer, {"Entrypoint": [f"/{program.name}", *arguments], "User": "65534:65534"})
    layer.unlink()
    return path


def _add_manifest(archive: tarfile.TarFile, manifest: bytes, reference: str) -> None:
    _add(archive, "oci-layout", b'{"imageLayoutVersion":"1.0.0"}')
    _add(archive, "index.json", _index(_descriptor("application/vnd.oci.image.manifest.v1+json", manifest), reference))
    _add(archive, _blob(_hash(manifest)), manifest)


def _index(descriptor: dict[str, Any], reference: str) -> bytes:
    annotations = {CONTAINERD_NAME: reference, "org.opencontainers.image.ref.name": reference}
    return json.dumps({"schemaVersion": 2, "manifests": [descriptor | {"annotations": annotations}]}).encode()


def _descriptor(media_type: str, content: bytes) -> dict[str, Any]:
    return {"mediaType": media_type, "digest": _hash(content), "size": len(content)}


def _hash(content: bytes) -> str:
    return f"sha256:{hashlib.sha256(content).hexdigest()}"


def _digest(path: Path) -> str:
    with path.open("rb") as content:
        return f"sha256:{hashlib.file_digest(content, 'sha256').hexdigest()}"


def _blob(digest: str) -> str:
    return "blobs/" + digest.replace(":", "/")


def _add(archive: tarfile.TarFile, name: str, content: bytes) -> None:
    info = tarfile.TarInfo(name)
    info.size = len(content)
    archive.addfile(info, io.BytesIO(content))
