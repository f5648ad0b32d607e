"""Searches the layers of a built image for files of the job's folder.

Files are recognized by their content. So a file is found under any name, and also if a later layer has deleted it: a
silo that pulls the image gets every layer. A table that pip has installed is not found, because the folder lacks it.
"""

from __future__ import annotations

import hashlib
import json
import tarfile
from collections import defaultdict
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import IO

from umbel.errors import UmbelError

BLOCK_BYTES = 64 * 1024


class UnreadableImageError(UmbelError):
    """The builder's archive of an image is incomplete, or has a layer in an unknown format."""


class WantedFiles:
    """The files to search for. A file is read only if the image has one of the same size."""

    def __init__(self, paths: Iterable[Path]) -> None:
        self._unread: dict[int, list[Path]] = defaultdict(list)
        self._by_digest: dict[bytes, list[Path]] = defaultdict(list)
        for path in paths:
            self._unread[path.stat().st_size].append(path)

    def equal_to(self, size: int, content: IO[bytes]) -> list[Path]:
        """Returns those that have this content."""
        if size not in self._unread:
            return []
        while self._unread[size]:
            path = self._unread[size].pop()
            with path.open("rb") as file:
                self._by_digest[_digest(file)].append(path)
        return self._by_digest.get(_digest(content), [])


def search(archive: IO[bytes], paths: Iterable[Path]) -> dict[Path, str]:
    """Returns the files among ``paths`` that are in a layer, each with its path in the image.

    Args:
        archive: The image as `docker save` writes it. It is read once, as a stream.

    Raises:
        UnreadableImageError: If any layer could not be searched.
    """
    wanted = WantedFiles(paths)
    image_paths: dict[Path, str] = {}
    searched: set[str] = set()
    layers: list[str] = []
    try:
        for member, content in _files(archive, links=searched):
            if member.name == "manifest.json":
                layers = [layer for image in json.load(content) for layer in image["Layers"]]
                continue
            try:
                for file, data in _files(content, links=set()):
                    image_paths |= dict.fromkeys(wanted.equal_to(file.size, data), f"/{file.name.removeprefix('./')}")
            except tarfile.TarError:
                continue  # The archive also has JSON files. Only its manifest says which members are layers.
            searched.add(member.name)
    except (tarfile.TarError, ValueError, KeyError) as error:
        raise UnreadableImageError(f"its archive is damaged ({error})") from error
    if not layers:
        raise UnreadableImageError("its archive names no layers")
    unread = [layer for layer in layers if layer not in searched]
    if unread:
        raise UnreadableImageError(f"layer {unread[0]} is missing, or has an unknown format")
    return image_paths


def _files(archive: IO[bytes], links: set[str]) -> Iterator[tuple[tarfile.TarInfo, IO[bytes]]]:
    """Yields the regular files of a tar stream. Adds the names of its links to ``links``; a repeated layer is one."""
    with tarfile.open(fileobj=archive, mode="r|*", bufsize=BLOCK_BYTES) as tar:
        for member in tar:
            if member.issym() or member.islnk():
                links.add(member.name)
            elif member.isfile() and (content := tar.extractfile(member)) is not None:
                yield member, content


def _digest(file: IO[bytes]) -> bytes:
    digest = hashlib.sha256()
    while block := file.read(BLOCK_BYTES):
        digest.update(block)
    return digest.digest()
