"""Finds credentials in a job's folder that its image would get, which every silo can read."""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Iterator, Sequence
from fnmatch import fnmatchcase
from pathlib import Path

from umbel.errors import CliError

HEAD_BYTES = 64 * 1024
KINDS = {
    "a private key": rb"^-----BEGIN [A-Z ]*PRIVATE KEY-----\r?\n[\w+/]",
    "a backup of a hub": rb'\A\s*\{\s*"kind":\s*"HubBackup"',
    "an invitation of a silo": rb"^kind: JoinBundle\s",
    "a kubeconfig": rb"^kind: Config\s(?s:.*)^\s+(?:client-key-data|token): \S",
}


def refuse_in(folder: Path) -> None:
    """Raises CliError. A file that a line of ``.dockerignore`` names or covers is the author's decision."""
    ignore = folder / ".dockerignore"
    lines = ignore.read_text("utf-8", "replace").splitlines() if ignore.is_file() else []
    patterns = [os.path.normpath(line.strip().lstrip("!/")).split("/") for line in lines if not line.startswith("#")]
    found = [f"{path.relative_to(folder)} is {kind}" for path in _files(folder, patterns) if (kind := _kind(path))]
    if found:
        remedy = "move such files out of the folder, or list them in .dockerignore"
        raise CliError(f"{folder}: {', '.join(found)}, and every silo could read the image; {remedy}")


def _files(folder: Path, patterns: Sequence[Sequence[str]]) -> Iterator[Path]:
    for parent, folders, files in os.walk(folder):
        above = Path(parent).relative_to(folder).parts
        for names in (folders, files):
            names[:] = sorted(name for name in names if not any(_matches((*above, name), it) for it in patterns))
        yield from (Path(parent, name) for name in files)


def _matches(path: Sequence[str], pattern: Sequence[str]) -> bool:
    if not pattern:
        return not path
    if pattern[0] == "**":
        return any(_matches(path[skipped:], pattern[1:]) for skipped in range(len(path) + 1))
    return bool(path) and fnmatchcase(path[0], pattern[0]) and _matches(path[1:], pattern[1:])


def _kind(path: Path) -> str:
    head = b""
    if path.is_file() and not path.is_symlink():  # the image gets a link as a link
        with contextlib.suppress(OSError), path.open("rb") as file:  # the builder reports what it cannot read
            head = file.read(HEAD_BYTES)
    return next((kind for kind, pattern in KINDS.items() if re.search(pattern, head, re.MULTILINE)), "")
