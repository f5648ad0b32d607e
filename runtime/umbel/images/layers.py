"""Searches the layers of a built image for files of the job's folder.

Files are recognized by their content. So a file is found under any name, and also if a later layer has deleted it: a
silo that pulls the image gets every layer. A table that pip has installed is not found, because the folder lacks it.

The sizes and digests of a layer's files are cached under the layer's own digest, so the image is exported only if it
has an unknown layer. The result of a search is never cached, because the folder's private files change.
"""

import hashlib
import json
import posixpath
import tarfile
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import IO

from umbel.errors import UmbelError
from umbel.images import cache
from umbel.images.builder import Builder

BLOCK_BYTES = 64 * 1024

LayerFiles = list[tuple[str, int, str]]  # each regular file's path in the image, its size and its SHA-256
KnownLayers = Mapping[str, LayerFiles]  # by the layer's digest


class UnreadableImageError(UmbelError):
    """The builder's archive of an image is incomplete, or has a layer in an unknown format."""


def search(builder: Builder, image: str, paths: Iterable[Path]) -> dict[Path, str]:
    """Returns the files among ``paths`` that are in a layer, each with its path in the image.

    Raises:
        UnreadableImageError: If any layer could not be searched.
    """
    by_size: dict[int, dict[str, str]] = defaultdict(dict)
    for layer in _index_image(builder, image):
        for image_path, size, digest in layer:
            by_size[size][digest] = image_path
    found = {}
    for path in paths:
        if candidates := by_size.get(path.stat().st_size):  # spares reading most files
            with path.open("rb") as file:
                digest = _digest(file)
            if digest in candidates:
                found[path] = candidates[digest]
    return found


def _index_image(builder: Builder, image: str) -> list[LayerFiles]:
    """Returns the files of each layer, beginning with the lowest."""
    digests = builder.list_layers(image)
    entries = {digest: cache.read(f"layer-{digest}") for digest in digests}
    cached = {digest: files for digest, files in entries.items() if files is not None}
    if digests and len(cached) == len(entries):
        return [cached[digest] for digest in digests]
    with builder.archive(image) as archive:
        indexed = _index_archive(archive, cached)
    # Another build may have taken the image's name meanwhile.
    if len(indexed) == len(digests) and builder.list_layers(image) == digests:
        for digest, files in zip(digests, indexed, strict=True):
            if digest not in cached:
                cache.write(f"layer-{digest}", files)
    return indexed


def _index_archive(archive: IO[bytes], known: KnownLayers) -> list[LayerFiles]:
    """Returns the files of each layer of an image, which is read once as a stream in the format of `docker save`."""
    indexed: dict[str, LayerFiles] = {}
    links: dict[str, str] = {}
    layers: list[str] = []
    try:
        for member, content in _files(archive, links):
            digest = Path(member.name).stem  # most builders name a layer by its digest
            if member.name == "manifest.json":
                layers = [layer for image in json.load(content) for layer in image["Layers"]]
            elif digest in known:
                indexed[member.name] = known[digest]
            elif (files := _index_layer(content)) is not None:
                indexed[member.name] = files
    except (tarfile.TarError, ValueError, KeyError) as error:
        raise UnreadableImageError(f"its archive is corrupt ({error})") from error
    if not layers:
        raise UnreadableImageError("its archive names no layers")
    unread = [layer for layer in layers if links.get(layer, layer) not in indexed]
    if unread:
        raise UnreadableImageError(f"layer {unread[0]} is missing, or has an unknown format")
    return [indexed[links.get(layer, layer)] for layer in layers]


def _index_layer(content: IO[bytes]) -> LayerFiles | None:
    """Returns None for what is no tar stream. An image's archive also has JSON files."""
    try:
        return [(f"/{file.name.removeprefix('./')}", file.size, _digest(data)) for file, data in _files(content, {})]
    except tarfile.TarError:
        return None


def _files(archive: IO[bytes], links: dict[str, str]) -> Iterator[tuple[tarfile.TarInfo, IO[bytes]]]:
    """Yields the regular files of a tar stream. Adds its links and their targets to ``links``; a repeated layer is a
    link."""
    with tarfile.open(fileobj=archive, mode="r|*", bufsize=BLOCK_BYTES) as tar:
        for member in tar:
            if member.issym():
                links[member.name] = posixpath.normpath(posixpath.join(posixpath.dirname(member.name), member.linkname))
            elif member.islnk():
                links[member.name] = member.linkname
            elif member.isfile() and (content := tar.extractfile(member)) is not None:
                yield member, content


def _digest(file: IO[bytes]) -> str:
    digest = hashlib.sha256()
    while block := file.read(BLOCK_BYTES):
        digest.update(block)
    return digest.hexdigest()
