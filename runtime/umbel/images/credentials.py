"""Finds credentials in a job's folder that its image would get, which every silo can read."""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Iterator, Sequence
from fnmatch import fnmatchcase
from pathlib import Path

from umbel.errors import CliError

Parts = Sequence[str]  # of a path or a pattern

HEAD_BYTES = 64 * 1024
KINDS = {
    "a private key": rb"^-----BEGIN [A-Z ]*PRIVATE KEY-----\r?\n[\w+/]",
    "a backup of a hub": rb'\A\s*\{\s*"kind":\s*"HubBackup"',
    "an invitation of a silo": rb"^kind: JoinBundle\s",
    "a kubeconfig": rb"^kind: Config\s(?s:.*)^\s+(?:client-key-data|token): \S",
}


def refuse_in(containerfile: Path, program: str) -> None:
    """Raises CliError, unless a line like ``!name`` in the ignore file lets that very file in. ``program``: the
    builder."""
    folder = containerfile.parent
    ignore = folder / ".containerignore"
    if program == "docker" or not ignore.is_file():
        ignore = folder / ".dockerignore"
    lines = [line.strip() for line in _text(ignore).splitlines() if line.strip() and not line.startswith("#")]
    sources = list(_sources(_text(containerfile)))
    found = [
        f"{path} is {kind}"
        for path in _context(folder, [(line.startswith("!"), _parts(line.lstrip("!"))) for line in lines])
        if f"!{path}" not in lines and any(_covers(it, path.parts) for it in sources) and (kind := _kind(folder / path))
    ]
    if found:
        remedy = f"move such files out of the folder, or list them in {ignore.name}"
        raise CliError(f"{folder}: {', '.join(found)}, and every silo could read the image; {remedy}")


def _text(path: Path) -> str:
    return path.read_text("utf-8", "replace") if path.is_file() else ""


def _parts(pattern: str) -> Parts:
    return Path(os.path.normpath(pattern.lstrip("/") or ".")).parts


def _sources(containerfile: str) -> Iterator[Parts]:
    for line in re.findall(r"(?im)^\s*(?:COPY|ADD)\s(.*)", containerfile.replace("\\\n", " ")):
        if "--from=" not in line:
            yield from map(_parts, re.findall(r'[^\s",]+', line.replace('["', '"').replace('"]', '"'))[:-1])


def _context(folder: Path, rules: Sequence[tuple[bool, Parts]]) -> Iterator[Path]:
    """Yields the files that the builder gets. ``rules``: whether each pattern lets files in; the last one counts."""

    def is_in(path: Path, *, or_below: bool) -> bool:
        return next((lets for lets, it in reversed(rules) if _covers(it, path.parts, lets and or_below)), True)

    for parent, folders, files in os.walk(folder):
        above = Path(parent).relative_to(folder)
        folders[:] = sorted(name for name in folders if is_in(above / name, or_below=True))
        yield from (above / name for name in sorted(files) if is_in(above / name, or_below=False))


def _covers(pattern: Parts, path: Parts, or_below: bool = False) -> bool:
    """Whether the pattern matches the path or a folder above it. ``or_below``: or may match something in it."""
    if not pattern or not path:
        return not pattern or or_below
    if pattern[0] == "**":
        return _covers(pattern[1:], path, or_below) or _covers(pattern, path[1:], or_below)
    return fnmatchcase(path[0], pattern[0]) and _covers(pattern[1:], path[1:], or_below)


def _kind(path: Path) -> str:
    head = b""
    if path.is_file() and not path.is_symlink():  # the image gets a link as a link
        with contextlib.suppress(OSError), path.open("rb") as file:  # the builder reports what it cannot read
            head = file.read(HEAD_BYTES)
    return next((kind for kind, pattern in KINDS.items() if re.search(pattern, head, re.MULTILINE)), "")
