"""Reads ignore files, and the sources that a Containerfile copies."""

import os
import re
from collections.abc import Iterator, Sequence
from fnmatch import fnmatchcase
from pathlib import Path

from umbel.common.files import is_file
from umbel.errors import CliError

Parts = Sequence[str]  # of a path or a pattern
Rule = tuple[bool, Parts]  # of an ignore file: whether it lets files in, and its pattern
IGNORE_FILES = (".dockerignore", ".containerignore")
# Builds of 0.8.0 to 0.10.0 appended such a list. It would override the user's own lines.
LISTED_RESULTS = re.compile(r"(?ms)^# Results of jobs\. `umbel build` writes.*?^# End of the results\.$")


def find_ignore_files(containerfile: Path) -> list[Path]:
    """Returns the ignore files of all builders, or else the one to create. A later file takes precedence."""
    names = [*IGNORE_FILES, *(containerfile.name + name for name in IGNORE_FILES)]
    found = [path for path in map(containerfile.with_name, names) if is_file(path)]
    return found or [containerfile.with_name(IGNORE_FILES[0])]


def read_text(path: Path) -> str:
    """Returns "" for a file that does not exist."""
    return path.read_text("utf-8-sig", "replace") if path.is_file() else ""


def parse_rules(text: str) -> list[Rule]:
    """Parses the text of an ignore file."""
    lines = [line.strip() for line in text.splitlines() if line.strip() and not line.startswith("#")]
    return [(line.startswith("!"), split_pattern(line.lstrip("!"))) for line in lines]


def read_rules(ignore: Path) -> list[Rule]:
    """Raises CliError for another encoding than UTF-8, in which a line would silently keep nothing out."""
    try:
        text = ignore.read_text("utf-8-sig") if is_file(ignore) else ""
    except UnicodeDecodeError:
        raise CliError(f"{ignore}: is not UTF-8 text; save it as UTF-8") from None
    return parse_rules(LISTED_RESULTS.sub("", text))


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
    """Whether the rules do not exclude this path. Of the rules that match it, the last one counts.

    With ``or_below``, a folder also counts as let in if a rule may let in something below it.
    """
    return next((lets for lets, pattern in reversed(rules) if covers(pattern, path.parts, lets and or_below)), True)


def list_files(folder: Path, rules: Sequence[Rule]) -> Iterator[Path]:
    """Yields the files and links that the rules do not exclude."""
    for parent, folders, files in os.walk(folder):
        above = Path(parent).relative_to(folder)
        links = [name for name in folders if Path(parent, name).is_symlink()]
        folders[:] = sorted(name for name in folders if is_let_in(above / name, rules, or_below=True))
        yield from (above / name for name in sorted([*files, *links]) if is_let_in(above / name, rules, or_below=False))


def is_requested(path: Path, rules: Sequence[Rule]) -> bool:
    """Whether a line ``!PATTERN`` asks for this file, whatever its kind.

    After ``*``, a line ``!src`` is the usual way to keep code, and says nothing about data in that folder. So in such a
    file, the pattern must match the file itself, as ``!src/**`` does.
    """
    excludes_all = any(not lets_in and set(pattern) <= {"*", "**"} for lets_in, pattern in rules)
    matching = (pattern for lets_in, pattern in rules if lets_in and pattern and covers(pattern, path.parts))
    return any(
        not excludes_all or pattern[-1] == "**" or not covers(pattern, path.parent.parts) for pattern in matching
    )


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
