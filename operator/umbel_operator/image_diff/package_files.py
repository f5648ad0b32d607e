"""Decides which changed files the line of an added, removed or upgraded Python package may stand for. Pure.

A package lists its files in its RECORD. The image's author controls that list, so it never covers a file that belongs
to or shadows an unchanged package, Umbel, or code that Python runs at start-up.
"""

import base64
import csv
import posixpath
import re
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from umbel_operator.image_diff import packages
from umbel_operator.image_diff.filesystem import FileChange, PlacedEntry, folders_above
from umbel_operator.image_diff.layer import Entry
from umbel_operator.image_diff.tar_format import FILE, FOLDER, LINK, decode

JOB_FOLDER = "/app"
ALWAYS_LISTED_MODULES = ("umbel", "umbel_operator", "sitecustomize", "usercustomize")
_STARTUP_SCRIPTS = ("/sitecustomize.py", "/usercustomize.py")
_SITE_PACKAGES = re.compile(r"/lib(?:64)?/python3[.0-9t]*/(?:site|dist)-packages(?=/)")
_METADATA = re.compile(r"/[^/]+\.dist-info/(?:RECORD|entry_points\.txt)|/[^/]*\.(?:pth|start)")
_BYTECODE = re.compile(r"/__pycache__/([^/]+?)\.[a-z]+-?\d+(?:\.opt-\d)?\.pyc\Z")
_COMMAND_OR_MANUAL = re.compile(r"\.\./\.\./\.\./(?:bin/[\w-]+|share/man/man\d/[\w.-]+\.\d)")


class Installation(NamedTuple):
    """The files of one image, and the packages that they declare."""

    files: Mapping[str, PlacedEntry]
    versions: packages.Versions


@dataclass(frozen=True, slots=True)
class PackageFiles:
    """The changed paths that belong to changed packages, each with its package's name.

    Attributes:
        summarized: Paths in site-packages, which the package's line stands for.
        commands: New commands and manual pages outside site-packages, which are listed without their text.
    """

    summarized: dict[str, str] = field(default_factory=dict)
    commands: dict[str, str] = field(default_factory=dict)


def in_site_packages(path: str) -> str:
    """Returns the rest of a path after its site-packages folder, such as /numpy/version.py, or else ""."""
    match = _SITE_PACKAGES.search(path)
    return path[match.end() :] if match and not path.startswith(f"{JOB_FOLDER}/") else ""


def is_metadata(path: str) -> bool:
    """Whether `assign_to_packages` needs the content of this file."""
    return path.endswith(_STARTUP_SCRIPTS) or _METADATA.fullmatch(in_site_packages(path)) is not None


def top_level_name(path: str) -> str:
    """Returns the folder or module directly in site-packages that a path belongs to."""
    return in_site_packages(_source_of(path)).split("/")[1]


def assign_to_packages(
    changes: Sequence[FileChange], old: Installation, new: Installation, metadata: Mapping[str, bytes]
) -> PackageFiles:
    """Finds the changes that are explained by added, removed and upgraded packages.

    Args:
        metadata: The contents of the files for which `is_metadata` holds, by digest. If one is missing or malformed,
            no change is assigned.
    """
    result = PackageFiles()
    if old.versions == new.versions:
        return result
    try:
        before = _Claims(old, other_versions=new.versions, metadata=metadata)
        after = _Claims(new, other_versions=old.versions, metadata=metadata)
    except _MissingMetadataError, csv.Error:
        return result
    protected = _ProtectedPaths(old.files, before, after)
    folder_owners: dict[str, str] = {}
    for path, old_file, new_file in changes:
        owners = [claims.owner(path, file.entry) for claims, file in ((before, old_file), (after, new_file)) if file]
        if not all(owners):
            continue
        if in_site_packages(path) and path not in protected:
            result.summarized[path] = owners[-1]
            folder_owners |= dict.fromkeys(folders_above(path), owners[-1])
        elif old_file is None and path in after.commands:
            result.commands[path] = owners[-1]
    for path, old_file, new_file in changes:
        entries = [file.entry for file in (old_file, new_file) if file]
        if path in folder_owners and in_site_packages(path) and len(entries) == 1 and _is_plain(entries[0], FOLDER):
            result.summarized[path] = folder_owners[path]
    return result


class _MissingMetadataError(Exception):
    """A metadata file is too large, or is not a regular file."""


class _Claims:
    """What the package metadata of one image says.

    Attributes:
        of_changed: For each path, the changed packages that list it, by the hash that they give for it.
        of_unchanged: The paths that packages with the same version in both images list.
        commands: The paths of the changed packages' commands and manual pages.
        startup_files: Files that make Python or Umbel load code that the job does not import.
        startup_words: All words in .pth files and start-up scripts, which include the modules that they import.
    """

    def __init__(self, image: Installation, other_versions: packages.Versions, metadata: Mapping[str, bytes]) -> None:
        self.of_changed: dict[str, dict[str, str]] = defaultdict(dict)
        self.of_unchanged: set[str] = set()
        self.commands: set[str] = set()
        self.startup_files: set[str] = set()
        self.startup_words: set[str] = set()
        for path in filter(is_metadata, image.files):
            entry = image.files[path].entry
            if entry.kind == LINK and path.endswith(_STARTUP_SCRIPTS) and entry.content.endswith(_STARTUP_SCRIPTS):
                continue  # as in Debian; the target is read under its own path
            if entry.kind != FILE or entry.content not in metadata:
                raise _MissingMetadataError
            text = decode(metadata[entry.content])
            folder, name = posixpath.split(path)
            if name == "RECORD":
                declaration = f"{folder}/METADATA"
                package = packages.python_package(declaration) if declaration in image.files else None
                is_changed = package is not None and package.version not in other_versions.get(package.name, ())
                self._add_record(text, posixpath.dirname(folder), package.name if package and is_changed else "")
            elif name != "entry_points.txt":
                self.startup_files.add(path)
                self.startup_words.update(re.findall(r"\w+", text))
            elif "umbel." in text:
                self.startup_files.add(path)

    def _add_record(self, text: str, site_packages: str, changed_package: str) -> None:
        for name, digest in _record_rows(text):
            path = posixpath.normpath(posixpath.join(site_packages, name))
            if not changed_package:
                self.of_unchanged.add(path)
            elif path.startswith(f"{site_packages}/"):
                self.of_changed[path][digest] = changed_package
            elif _COMMAND_OR_MANUAL.fullmatch(name):
                self.of_changed[path][digest] = changed_package
                self.commands.add(path)

    def owner(self, path: str, entry: Entry) -> str:
        """Returns the changed package that has installed exactly this file, or ""."""
        if not _is_plain(entry, FILE):
            return ""
        source = _source_of(path)
        if source != path:  # bytecode has no hash, and not every installer lists it
            return next(iter(self.of_changed.get(source, {}).values()), "")
        digest = base64.urlsafe_b64encode(bytes.fromhex(entry.content)).decode().rstrip("=")
        by_hash = self.of_changed.get(path, {})
        return by_hash.get(f"sha256={digest}") or by_hash.get("", "")


class _ProtectedPaths:
    """The paths at which changes are always listed.

    Paths are compared relative to site-packages, because a module in one such folder can shadow that in another.
    """

    def __init__(self, old_files: Mapping[str, PlacedEntry], before: _Claims, after: _Claims) -> None:
        self._files = before.startup_files | after.startup_files
        self._modules = {f"/{name}" for name in (*ALWAYS_LISTED_MODULES, *after.startup_words)}
        # Whatever the old image has outside its changed packages counts as unchanged, with or without metadata.
        for path, placed in old_files.items():
            source = _source_of(path)
            relative = in_site_packages(source)
            is_unchanged = source in before.of_unchanged or source not in before.of_changed
            if relative and placed.entry.kind != FOLDER and is_unchanged:
                self._modules.add(relative.rpartition("/")[0] or _without_suffixes(relative))
        # Folders without files of their own, such as /google, may get further packages, but no __init__.py.
        self._namespaces = {folder for module in self._modules for folder in folders_above(module)} - {"/"}
        self._modules.discard("/")

    def __contains__(self, path: str) -> bool:
        relative = in_site_packages(_source_of(path))
        module = _without_suffixes(relative)
        return (
            path in self._files
            or relative.lower().startswith(("/umbel-", "/umbel_operator-"))
            or not self._modules.isdisjoint((module, *folders_above(relative)))
            or not self._namespaces.isdisjoint((module, posixpath.dirname(relative)))
        )


def _record_rows(text: str) -> Iterator[tuple[str, str]]:
    return ((row[0], row[1]) for row in csv.reader(text.splitlines()) if len(row) > 1)


def _is_plain(entry: Entry, kind: str) -> bool:
    return entry.kind == kind and entry.mode <= 0o777 and not entry.attributes


def _source_of(path: str) -> str:
    """Returns the source's path for cached bytecode, and any other path unchanged."""
    return _BYTECODE.sub(r"/\1.py", path)


def _without_suffixes(path: str) -> str:
    folder, _, name = path.rpartition("/")
    return f"{folder}/{name.partition('.')[0]}"
