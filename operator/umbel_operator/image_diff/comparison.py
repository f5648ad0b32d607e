"""Finds what differs between two images on one platform, and downloads as few layers as that needs."""

import itertools
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

from umbel_operator.image_diff import packages
from umbel_operator.image_diff.filesystem import FileChange, Filesystem, PlacedEntry, folders_above
from umbel_operator.image_diff.image import ImageSource, PlatformImage
from umbel_operator.image_diff.layer_reader import LayerReader, naming_layer
from umbel_operator.image_diff.package_files import (
    JOB_FOLDER,
    Installation,
    PackageFiles,
    assign_to_packages,
    in_site_packages,
)

MOST_SHOWN_FILES = 500
MOST_SHOWN_BYTES = 32 * 2**20  # of the texts that are compared


class Side(NamedTuple):
    """One of the two images."""

    source: ImageSource
    image: PlatformImage


class ValueChange(NamedTuple):
    """A setting or a package's version that differs. None means that the image does not have it."""

    name: str
    old: str | None
    new: str | None


@dataclass(frozen=True, slots=True)
class Differences:
    """All that differs on one platform.

    Attributes:
        job_files: The changes in the job's own folder.
        other_files: The other changes, except those that a package's line stands for.
        texts: The old and the new text of each file whose diff is shown, by path. None means that there was no text.
        cut: The paths whose diffs exceed the limits.
        elsewhere: The number of changes outside the paths that were asked for.
        missing: The paths that were asked for, and that neither image has.
    """

    settings: list[ValueChange]
    packages: list[ValueChange]
    package_files: PackageFiles
    job_files: list[FileChange]
    other_files: list[FileChange]
    texts: Mapping[str, tuple[bytes | None, bytes]]
    cut: set[str]
    elsewhere: int
    missing: list[str]


def compare(
    old: Side, new: Side, reader: LayerReader, within: Sequence[str] = (), *, list_all: bool = False
) -> Differences:
    """Compares two images.

    Args:
        within: Absolute paths of the files and folders to compare. If given, all changes there are listed.
        list_all: Whether to list the files of added, removed and upgraded packages too, without their texts.

    Raises:
        CliError: An image cannot be read or reviewed.
    """
    old_files, new_files = _filesystems(old, new, reader, within)
    every_change = _file_changes(old_files, new_files)
    changes = [change for change in every_change if _is_within(change.path, within)]
    before = _installation(old, old_files, reader)
    after = _installation(new, new_files, reader)
    assigned = PackageFiles() if within else assign_to_packages(changes, before, after, reader.metadata)
    listed = [change for change in changes if change.path not in assigned.summarized]
    edits = [change for change in listed if _has_new_text(change) and change.path not in assigned.commands]
    if list_all:
        listed = changes
        assigned = replace(assigned, summarized={})
    shown = _as_many_as_fit(edits)
    return Differences(
        settings=_value_changes(old.image.settings, new.image.settings),
        packages=_value_changes(_version_texts(before), _version_texts(after)),
        package_files=assigned,
        job_files=[change for change in listed if _is_within(change.path, [JOB_FOLDER])],
        other_files=[change for change in listed if not _is_within(change.path, [JOB_FOLDER])],
        texts=_text_pairs(old, new, shown, reader),
        cut={change.path for change in edits[len(shown) :]},
        elsewhere=len(every_change) - len(changes),
        missing=_missing_paths(within, old_files, new_files),
    )


def _filesystems(old: Side, new: Side, reader: LayerReader, within: Sequence[str]) -> tuple[Filesystem, Filesystem]:
    """Returns both filesystems, without the shared bottom layers if those cannot affect the report."""
    pairs = zip(old.image.layers, new.image.layers, strict=False)
    shared = len(list(itertools.takewhile(lambda pair: pair[0] == pair[1], pairs)))
    # From the top, so that the job's own code is the first to get into the cache.
    for layers in itertools.zip_longest(reversed(old.image.layers[shared:]), reversed(new.image.layers[shared:])):
        for side, layer in zip((old, new), layers, strict=True):
            if layer is not None:
                reader.entries(side.source, layer)
    new_files = _filesystem(new, reader, first_layer=shared)
    old_files = _filesystem(old, reader, first_layer=shared)
    if shared and (not old_files.covers_same_paths(new_files) or _missing_paths(within, old_files, new_files)):
        new_files = _filesystem(new, reader, first_layer=0)
        old_files = _filesystem(old, reader, first_layer=0)
    return old_files, new_files


def _missing_paths(paths: Sequence[str], old: Filesystem, new: Filesystem) -> list[str]:
    return [
        path for path in paths if not any(_is_within(known, [path]) for known in itertools.chain(old.files, new.files))
    ]


def _filesystem(side: Side, reader: LayerReader, first_layer: int) -> Filesystem:
    filesystem = Filesystem()
    for position, layer in enumerate(side.image.layers[first_layer:], first_layer):
        with naming_layer(side.source, layer):
            filesystem.apply(reader.entries(side.source, layer), position)
    return filesystem


def _file_changes(old: Filesystem, new: Filesystem) -> list[FileChange]:
    """Returns the job's own files first and package files last, each from the highest layer down."""
    changes = []
    for path in old.files.keys() | new.files.keys():
        before = old.files.get(path)
        after = new.files.get(path)
        if before is None or after is None or before.entry != after.entry:
            changes.append(FileChange(path, before, after))

    def order(change: FileChange) -> tuple[bool, bool, int, str]:
        placed = change.new or change.old
        assert placed is not None
        is_own = _is_within(change.path, [JOB_FOLDER])
        return not is_own, bool(in_site_packages(change.path)), -placed.position, change.path

    return sorted(changes, key=order)


def _is_within(path: str, within: Sequence[str]) -> bool:
    return not within or path in within or any(folder in within for folder in folders_above(path))


def _text_digest(placed: PlacedEntry | None) -> str:
    """Returns the digest of a text that can be shown, and "" for anything else."""
    return placed.entry.content if placed and placed.entry.is_shown else ""


def _has_new_text(change: FileChange) -> bool:
    return _text_digest(change.new) not in ("", _text_digest(change.old))


def _as_many_as_fit(changes: list[FileChange]) -> list[FileChange]:
    text_bytes = 0
    for count, change in enumerate(changes):
        text_bytes += sum(placed.entry.size for placed in (change.old, change.new) if placed and placed.entry.is_shown)
        if count == MOST_SHOWN_FILES or text_bytes > MOST_SHOWN_BYTES:
            return changes[:count]
    return changes


def _text_pairs(
    old: Side, new: Side, changes: Sequence[FileChange], reader: LayerReader
) -> dict[str, tuple[bytes | None, bytes]]:
    before = _texts(old, (change.old for change in changes), reader)
    after = _texts(new, (change.new for change in changes), reader)
    return {change.path: (before.get(_text_digest(change.old)), after[_text_digest(change.new)]) for change in changes}


def _texts(side: Side, files: Iterable[PlacedEntry | None], reader: LayerReader) -> dict[str, bytes]:
    digests_by_position: dict[int, set[str]] = {}
    for placed in files:
        if placed is not None and placed.entry.is_shown:
            digests_by_position.setdefault(placed.position, set()).add(placed.entry.content)
    texts: dict[str, bytes] = {}
    for position, digests in digests_by_position.items():
        texts |= reader.texts(side.source, side.image.layers[position], digests)
    return texts


def _installation(side: Side, filesystem: Filesystem, reader: LayerReader) -> Installation:
    status = _texts(side, [filesystem.files.get(packages.DEBIAN_STATUS)], reader)
    return Installation(filesystem.files, packages.installed(filesystem.files, b"".join(status.values())))


def _version_texts(installation: Installation) -> dict[str, str]:
    return {name: " and ".join(sorted(versions)) for name, versions in installation.versions.items()}


def _value_changes(old: Mapping[str, str], new: Mapping[str, str]) -> list[ValueChange]:
    names = sorted(old.keys() | new.keys())
    return [ValueChange(name, old.get(name), new.get(name)) for name in names if old.get(name) != new.get(name)]
