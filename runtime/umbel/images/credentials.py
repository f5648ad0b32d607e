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
KEY = rb"(?:^-----BEGIN [A-Z ]*PRIVATE KEY-----\r?\n[\w+/]|PRIVATE KEY-----(?:\s|\\r|\\n)+[\w+/]{40})"
# Objects by their `kind`, with a field that makes them secret. They may be JSON or YAML, also inside Helm's values.
OBJECTS = {
    "a backup of a hub": (b"HubBackup", b"kind"),
    "an invitation of a silo": (b"JoinBundle", b"kind"),
    "a kubeconfig": (b"Config", b"client-key-data|token|password"),
}
MANIFESTS = (".yaml", ".yml", ".json")  # only there is a Secret more than an example, and only outside templates


def refuse_in(containerfile: Path, program: str) -> None:
    """Raises CliError, unless a line like ``!name`` in the ignore file lets that very file in. ``program``: the
    builder."""
    folder, sources = containerfile.parent, list(_sources(_text(containerfile)))
    for ignore in _ignore_files(containerfile, program):
        lines = [line.strip() for line in _text(ignore).splitlines() if line.strip() and not line.startswith("#")]
        rules = [(line.startswith("!"), _parts(line.lstrip("!"))) for line in lines]
        copied = (path for path in _context(folder, rules) if any(_covers(it, path.parts) for it in sources))
        found = [f"{it} is {kind}" for it in copied if (True, it.parts) not in rules and (kind := _kind(folder / it))]
        if found:
            remedy = f"move such files out of the folder, or list them in {ignore.name}"
            raise CliError(f"{folder}: {', '.join(found)}, and every silo could read the image; {remedy}")


def _ignore_files(containerfile: Path, program: str) -> list[Path]:
    """Returns those that the builder may use. Only some versions prefer the one that is named like the
    Containerfile."""
    names = [".dockerignore"] if program == "docker" else [".containerignore", ".dockerignore"]
    usual = [path for name in names if (path := containerfile.with_name(name)).is_file()]
    special = [path for name in names if (path := containerfile.with_name(containerfile.name + name)).is_file()]
    return [*special, usual[0] if usual else containerfile.with_name(".dockerignore")]


def _text(path: Path) -> str:
    return path.read_text("utf-8", "replace") if path.is_file() else ""


def _parts(pattern: str) -> Parts:
    """Also translates Docker's ``**.key`` and ``[^a]`` for fnmatch."""
    pattern = re.sub(r"(^|/)\*\*(?=[^/])", r"\1**/*", pattern).replace("[^", "[!")
    return Path(os.path.normpath(pattern.lstrip("/") or ".")).parts


def _sources(containerfile: str) -> Iterator[Parts]:
    """A variable may stand for any part of a name. At the beginning of a source, it may be the whole folder."""
    joined = re.sub(r"\\[ \t]*\n\s*", " ", re.sub(r"(?m)^\s*#.*\n", "", containerfile))
    for line in re.findall(r"(?im)^\s*(?:COPY|ADD)\s(.*)", joined):
        if "--from=" not in line:
            words = re.findall(r'[^\s",]+', line.replace('["', '"').replace('"]', '"'))[:-1]
            named = (re.sub(r"\$(?:\{.*?\}|\w+)", "*", it) if it[0] != "$" else "." for it in words)
            yield from map(_parts, named)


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
    for what, (kind, field) in OBJECTS.items():
        if _has(head, b"kind", kind) and _has(head, field):
            return what
    for document in re.split(rb"(?m)^---", head) if path.suffix in MANIFESTS and b"{{" not in head else ():
        if _has(document, b"kind", b"Secret") and _has(document, b"data|stringData"):
            return "a Secret"
    return "a private key" if re.search(KEY, head, re.MULTILINE) else ""


def _has(text: bytes, field: bytes, value: bytes = b"") -> bool:
    """Whether YAML or JSON has such a field. Without a ``value``, any will do."""
    ending = rb"[\x22']?%b\b" % value if value else rb"\S"
    return re.search(rb'(?m)(?:^[ \t]*(?:%b)|"(?:%b)"):\s*%b' % (field, field, ending), text) is not None
