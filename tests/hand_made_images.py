"""Container images that tests put together entry by entry, as the OCI image specification describes them."""

import gzip
import hashlib
import io
import json
import re
import tarfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import PurePosixPath
from typing import Any

from umbel_operator.image_diff.image import read_image
from umbel_operator.image_diff.layer_reader import LayerReader
from umbel_operator.image_diff.reference import ImageReference
from umbel_operator.image_diff.report import report

MANIFEST = "application/vnd.oci.image.manifest.v1+json"
INDEX = "application/vnd.oci.image.index.v1+json"
CONFIG = "application/vnd.oci.image.config.v1+json"
LAYER = "application/vnd.oci.image.layer.v1.tar+gzip"

Member = tuple[tarfile.TarInfo, bytes]
Descriptor = dict[str, Any]


def file(path: str, content: str | bytes = b"", **fields: Any) -> Member:
    data = content.encode() if isinstance(content, str) else content
    return _header(path, size=len(data), **fields), data


def folder(path: str, mode: int = 0o755, **fields: Any) -> Member:
    return _header(path, type=tarfile.DIRTYPE, mode=mode, **fields), b""


def link(path: str, target: str) -> Member:
    return _header(path, type=tarfile.SYMTYPE, linkname=target, mode=0o777), b""


def hard_link(path: str, target: str) -> Member:
    return _header(path, type=tarfile.LNKTYPE, linkname=target), b""


def _header(path: str, **fields: Any) -> tarfile.TarInfo:
    header = tarfile.TarInfo(path)
    for name, value in fields.items():
        setattr(header, name, value)
    return header


def with_parents(members: Sequence[Member]) -> Iterator[Member]:
    """Adds an entry for each parent folder that has none yet, as image builders do."""
    seen = {PurePosixPath()}
    for member in members:
        path = PurePosixPath(member[0].name.lstrip("/"))
        yield from (folder(str(parent)) for parent in reversed(path.parents) if parent not in seen)
        seen.update([path, *path.parents])
        yield member


def layer(*members: Member, **options: Any) -> bytes:
    """Returns an uncompressed layer with these entries and their parent folders."""
    return bare_layer(*with_parents(members), **options)


def encoded(member: Member, tar_format: int = tarfile.USTAR_FORMAT) -> bytes:
    """Returns the blocks of one entry."""
    header, data = member
    return header.tobuf(tar_format) + data + bytes(-len(data) % 512)


def patched(blocks: bytes, offset: int, value: bytes) -> bytes:
    """Overwrites bytes of the first header, and corrects its checksum."""
    result = bytearray(blocks)
    result[offset : offset + len(value)] = value
    result[148:156] = b" " * 8
    result[148:156] = b"%06o\0 " % sum(result[:512])
    return bytes(result)


def hard_link_to_link(path: str, target: str) -> bytes:
    """Returns a hard link to a symbolic link as buildah writes it, with the target's type in its mode."""
    return patched(encoded(hard_link(path, target)), 100, b"0120777")


def pax_header(**records: str) -> bytes:
    """Returns a PAX header for whichever entry follows."""
    return encoded(file("unused", pax_headers=records), tarfile.PAX_FORMAT)[:-512]


def gnu_name(path: str) -> bytes:
    """Returns a GNU long name for whichever entry follows."""
    return encoded(file("././@LongLink", f"{path}\0", type=tarfile.GNUTYPE_LONGNAME), tarfile.GNU_FORMAT)


def listed_paths(lines: Sequence[str]) -> set[str]:
    """Returns the paths that a diff lists as added, changed or deleted."""
    return {match[1] for line in lines if (match := re.match(r"  (?:added|changed|deleted) +(/.*?): ", line))}


def bare_layer(*members: Member, **options: Any) -> bytes:
    """Returns an uncompressed layer with only these entries. ``options`` go to `tarfile.open`."""
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w", **options) as tar:
        for header, data in members:
            tar.addfile(header, io.BytesIO(data))
    return archive.getvalue()


def digest_of(data: bytes) -> str:
    return f"sha256:{hashlib.sha256(data).hexdigest()}"


def gzipped(archive: bytes) -> bytes:
    return gzip.compress(archive, compresslevel=1, mtime=0)


class Images:
    """The parts of images by their digests. ``downloaded`` has the digest of each blob that was asked for."""

    def __init__(self) -> None:
        self.blobs: dict[str, bytes] = {}
        self.manifests: dict[str, bytes] = {}
        self.downloaded: list[str] = []

    def image(
        self,
        *layers: bytes,
        architecture: str = "amd64",
        compress: Callable[[bytes], bytes] = gzipped,
        **settings: Any,
    ) -> Descriptor:
        platform = {"os": "linux", "architecture": architecture}
        config = {**platform, "config": settings, "rootfs": {"type": "layers", "diff_ids": [*map(digest_of, layers)]}}
        parts = {
            "config": self.add_blob(json.dumps(config).encode(), CONFIG),
            "layers": [self.add_blob(compress(archive), LAYER) for archive in layers],
        }
        return self.add_manifest(parts, MANIFEST) | {"platform": platform}

    def index(self, *images: Descriptor) -> Descriptor:
        return self.add_manifest({"manifests": images}, INDEX)

    def add_blob(self, data: bytes, media_type: str) -> Descriptor:
        self.blobs[digest_of(data)] = data
        return {"mediaType": media_type, "digest": digest_of(data), "size": len(data)}

    def add_manifest(self, fields: Mapping[str, Any], media_type: str) -> Descriptor:
        data = json.dumps({"schemaVersion": 2, "mediaType": media_type, **fields}).encode()
        self.manifests[digest_of(data)] = data
        return {"mediaType": media_type, "digest": digest_of(data), "size": len(data)}

    def diff(
        self, old: Descriptor, new: Descriptor, within: Sequence[str] = (), *, list_all: bool = False
    ) -> list[str]:
        """Compares two of the images without a registry."""
        images = [read_image(_Source(self, descriptor["digest"])) for descriptor in (old, new)]
        return report(*images, LayerReader(lambda _: None), within, list_all=list_all)

    def was_downloaded(self, archive: bytes) -> bool:
        return digest_of(gzipped(archive)) in self.downloaded


class _Source:
    """Stands in for a registry. tests/images has the tests with a real one."""

    def __init__(self, images: Images, digest: str) -> None:
        self._images = images
        self.image = ImageReference("registry.example.org", "study", "latest", digest)

    def manifest(self, digest: str) -> bytes:
        return self._images.manifests.get(digest, b"")

    def blob(self, digest: str, size: int) -> Iterator[bytes]:
        self._images.downloaded.append(digest)
        data = self._images.blobs.get(digest, b"")
        return (data[start : start + 50_000] for start in range(0, len(data), 50_000))
