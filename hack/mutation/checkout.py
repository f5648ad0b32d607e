"""Finds the source lines that have changed since a commit, and keeps a snapshot of the checkout."""

import hashlib
import re
import shutil
import subprocess
from collections import defaultdict
from pathlib import Path

PACKAGES = ("runtime/umbel", "operator/umbel_operator")
SOURCES = (*(f"{package}/*.py" for package in PACKAGES), ":!*_pb2.py")
HUNK = re.compile(r"@@ -\S+ \+(?P<first>\d+)(?:,(?P<count>\d+))? @@")


class MutationError(Exception):
    """The run cannot continue. The message says why, and what to do."""


def git(root: Path, *arguments: str) -> str:
    return subprocess.check_output(["git", *arguments], cwd=root, encoding="utf-8")


def all_lines(file: Path) -> list[int]:
    return list(range(1, len(file.read_bytes().splitlines()) + 1))


def changed_lines(root: Path, since: str) -> dict[str, list[int]]:
    """Returns the numbers of the added and edited lines by source file, including uncommitted changes."""
    try:
        commit = git(root, "rev-parse", "--verify", "--quiet", "--end-of-options", f"{since}^{{commit}}").strip()
    except subprocess.CalledProcessError:
        raise MutationError(f"SINCE: {since} is not a commit of this repository; name one, as in SINCE=main") from None
    # These options override the user's git configuration.
    options = ("--unified=0", "--inter-hunk-context=0", "--find-renames", "--no-prefix", "--no-color", "--no-ext-diff")
    changed: dict[str, list[int]] = defaultdict(list)
    path = ""
    for line in git(root, "diff", *options, "--output-indicator-new=>", commit, "--", *SOURCES).split("\n"):
        if line.startswith("+++ "):
            path = line.removeprefix("+++ ")
        elif hunk := HUNK.match(line):
            first = int(hunk["first"])
            changed[path] += range(first, first + int(hunk["count"] or 1))
    for path in git(root, "ls-files", "--others", "--exclude-standard", "--", *SOURCES).splitlines():
        changed[path] = all_lines(root / path)
    return {path: lines for path, lines in sorted(changed.items()) if lines}


def take_snapshot(root: Path, work: Path, settings: object) -> bool:
    """Copies the checkout to ``work/checkout``, and empties the rest of ``work``, if a file or a setting has changed.

    Returns:
        Whether the previous snapshot, and so the results beside it, were still valid.
    """
    listed = git(root, "ls-files", "-z", "--cached", "--others", "--exclude-standard").split("\0")
    files = {path: (root / path).read_bytes() for path in sorted(listed) if (root / path).is_file()}
    digests = {path: hashlib.sha256(content).digest() for path, content in files.items()}
    key = hashlib.sha256(repr((settings, digests)).encode()).hexdigest()
    if (work / "key").exists() and (work / "key").read_text() == key:
        return True
    if work.exists():
        shutil.rmtree(work)
    for path, content in files.items():
        copy = work / "checkout" / path
        copy.parent.mkdir(parents=True, exist_ok=True)
        copy.write_bytes(content)
        shutil.copymode(root / path, copy)
    (work / "key").write_text(key)
    return False
