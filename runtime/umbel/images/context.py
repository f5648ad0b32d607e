"""Predicts which files of a job's folder a builder gets, from the ignore files and the Containerfile."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Sequence
from fnmatch import fnmatchcase
from pathlib import Path

Parts = Sequence[str]  # of a path or a pattern
Rule = tuple[bool, Parts]  # of an ignore file: whether it lets files in, and its pattern


def find_ignore_files(containerfile: Path, program: str) -> list[Path]:
    """Returns those that the builder may use. Only some versions prefer the one that is named like the
    Containerfile."""
    names = [".dockerignore"] if program == "docker" else [".containerignore", ".dockerignore"]
    usual = [path for path in map(containerfile.with_name, names) if path.is_file()]
    special = [path for name in names if (path := containerfile.with_name(containerfile.name + name)).is_file()]
    return [*special, usual[0] if usual else containerfile.with_name(".dockerignore")]


def read_text(path: Path) -> str:
    """Returns "" for a file that does not exist."""
    return path.read_text("utf-8", "replace") if path.is_file() else ""


def parse_rules(text: str) -> list[Rule]:
    """Parses the text of an ignore file."""
    lines = [line.strip() for line in text.splitlines() if line.strip() and not line.startswith("#")]
    return [(line.startswith("!"), split_pattern(line.lstrip("!"))) for line in lines]


def read_rules(ignore: Path) -> list[Rule]:
    return parse_rules(read_text(ignore))


def split_pattern(pattern: str) -> Parts:
    """Returns the parts of a pattern. It also translates Docker's ``**.key`` and ``[^a]`` for fnmatch."""
    pattern = re.sub(r"(^|/)\*\*(?=[^/])", r"\1**/*", pattern).replace("[^", "[!")
    return Path(os.path.normpath(pattern.lstrip("/") or ".")).parts


def list_sources(containerfile: Path) -> Iterator[Parts]:
    """Yields the pattern of each source that COPY and ADD take from the folder.

    A variable may stand for any part of a name. At the beginning of a source, it may be the whole folder.
    """
    joined = re.sub(r"\\[ \t]*\n\s*", " ", re.sub(r"(?m)^\s*#.*\n", "", read_text(containerfile)))
    for line in re.findall(r"(?im)^\s*(?:COPY|ADD)\s(.*)", joined):
        if "--from=" not in line:
            words = re.findall(r'[^\s",]+', line.replace('["', '"').replace('"]', '"'))[:-1]
            named = (re.sub(r"\$(?:\{.*?\}|\w+)", "*", word) if word[0] != "$" else "." for word in words)
            yield from map(split_pattern, named)


def is_let_in(path: Path, rules: Sequence[Rule], *, or_below: bool) -> bool:
    """Whether the builder gets this path. Of the rules that match it, the last one counts.

    With ``or_below``, a folder also counts as let in if a rule may let in something below it.
    """
    return next((lets for lets, pattern in reversed(rules) if covers(pattern, path.parts, lets and or_below)), True)


def list_files(folder: Path, rules: Sequence[Rule]) -> Iterator[Path]:
    """Yields the files and links that the builder gets."""
    for parent, folders, files in os.walk(folder):
        above = Path(parent).relative_to(folder)
        links = [name for name in folders if Path(parent, name).is_symlink()]
        folders[:] = sorted(name for name in folders if is_let_in(above / name, rules, or_below=True))
        yield from (above / name for name in sorted([*files, *links]) if is_let_in(above / name, rules, or_below=False))


def list_copied_files(containerfile: Path, rules: Sequence[Rule]) -> Iterator[Path]:
    """Yields the files from `list_files` that the Containerfile copies."""
    sources = list(list_sources(containerfile))
    for path in list_files(containerfile.parent, rules):
        if any(covers(source, path.parts) for source in sources):
            yield path


def covers(pattern: Parts, path: Parts, or_below: bool = False) -> bool:
    """Whether the pattern matches the path or a folder above it.

    Args:
        or_below: Whether it also counts if the pattern may match something inside the path.
    """
    if not pattern or not path:
        return not pattern or or_below
    if pattern[0] == "**":
        return covers(pattern[1:], path, or_below) or covers(pattern, path[1:], or_below)
    return fnmatchcase(path[0], pattern[0]) and covers(pattern[1:], path[1:], or_below)


def has_content(path: Path) -> bool:
    """Whether the file's content would reach the image. A link gets there only as a link, and the builder cannot copy
    what the user cannot read."""
    return not path.is_symlink() and path.is_file() and os.access(path, os.R_OK) and path.stat().st_size > 0
