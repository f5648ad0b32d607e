"""Applies layers to a model of a filesystem, and rejects entries whose effect depends on the engine. Pure.

Some storage drivers unpack a layer on top of the lower layers' files. Others unpack it into an empty folder, and leave
the merging to overlayfs. The two agree on what image builders write, but not on every valid archive.
"""

import posixpath
import re
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple

from umbel_operator.image_diff.layer import Entry
from umbel_operator.image_diff.tar_format import CHARACTER_DEVICE, FILE, FOLDER, HARD_LINK, LINK, InvalidLayerError

WHITEOUT = ".wh."  # before a name: the layer deletes what lower layers have under that name
OPAQUE = ".wh..wh..opq"  # in a folder: the layer hides all that lower layers have in it
MAX_IMPLIED_FOLDERS = 50_000  # one long path can imply two thousand

# A layer can write into a folder without having an entry for it. The engine then keeps the folder's mode and owner, or
# resets them. These notes make such a folder differ from one whose mode and owner are certain.
_NEW_IMPLIED_FOLDER = Entry(kind=FOLDER, mode=0o755, uid=0, gid=0, content="with the engine's default permissions")
_MAYBE_RESET = "whose permissions the engine may reset"
_INHERITED = " (of a lower layer)"
_OVERLAY_ATTRIBUTE = re.compile(r"SCHILY\.xattr\.(?:trusted|user)\.(?:overlay|fuseoverlayfs)\.(.*)", re.DOTALL)
_OVERLAY_BOOKKEEPING = ("origin", "impure")  # rootless builders leak these attributes, which hide no file

Entries = Sequence[tuple[str, Entry]]


class PlacedEntry(NamedTuple):
    """An entry, and the position in the image of the layer that has written it."""

    entry: Entry
    position: int


class FileChange(NamedTuple):
    """A path at which two images differ. None means that the image has nothing there."""

    path: str
    old: PlacedEntry | None
    new: PlacedEntry | None


class Filesystem:
    """The entries of an image by path."""

    def __init__(self) -> None:
        self.files: dict[str, PlacedEntry] = {}
        self._children: dict[str, set[str]] = defaultdict(set)
        self._hiding_paths: set[str] = set()  # of all whiteouts and other entries that are not folders
        self._implied_folders = 0

    def apply(self, entries: Entries, position: int) -> None:
        """Applies the next layer.

        Raises:
            InvalidLayerError: Engines could unpack the layer in different ways.
        """
        layer = self._with_implied_folders(entries)
        # Whiteouts affect only lower layers, wherever they are in the archive.
        for path, entry in layer.items():
            _check_overlay_markers(path, entry, layer)
            if _is_whiteout(path):
                self._apply_whiteout(path, layer)
        for path, entry in layer.items():
            if entry.kind != FOLDER:
                self._hiding_paths.add(path)
            if not _is_whiteout(path):
                self._write(path, entry, position)

    def covers_same_paths(self, other: Filesystem) -> bool:
        """Whether any layers below the applied ones would show through in the same places in both filesystems."""
        if self._implied_folders or other._implied_folders:  # a lower layer could have a link there
            return False
        return self.files.keys() == other.files.keys() and self._hiding_paths == other._hiding_paths

    def _with_implied_folders(self, entries: Entries) -> dict[str, Entry]:
        """Returns a layer's entries by path, each folder before its content, and with hard links resolved."""
        layer: dict[str, Entry] = {}
        above_implied: set[str] = set()
        for path, entry in entries:
            missing = []
            for folder in folders_above(path):
                if folder == "/":
                    break
                lower = self.files.get(folder)
                parent = layer.get(folder, lower.entry if lower else _NEW_IMPLIED_FOLDER)
                if parent.kind != FOLDER:
                    raise InvalidLayerError(f"{path} is written through the {parent.kind} {folder}")
                if folder in layer:
                    break
                missing.append(folder)
            if missing:
                layer |= dict.fromkeys(reversed(missing), _NEW_IMPLIED_FOLDER)
                above_implied.update(folders_above(missing[0]))
                self._implied_folders += len(missing)
                if self._implied_folders > MAX_IMPLIED_FOLDERS:
                    raise InvalidLayerError(f"more than {MAX_IMPLIED_FOLDERS:,} folders have no entry")
            if path.endswith(f"/{OPAQUE}") and posixpath.dirname(path) in above_implied:
                raise InvalidLayerError(f"{path} may delete earlier entries of its own layer")
            layer[path] = _resolve(path, entry, layer)
        return layer

    def _apply_whiteout(self, path: str, layer: Mapping[str, Entry]) -> None:
        folder, name = posixpath.split(path)
        deleted_name = name.removeprefix(WHITEOUT)
        deleted = posixpath.join(folder, deleted_name)
        if layer[path].kind != FILE or layer[path].size:
            raise InvalidLayerError(f"{path} is named like a whiteout, but is not an empty file")
        if name == OPAQUE and folder != "/":  # overlayfs ignores it in the root
            self._empty(folder)
        elif deleted_name in ("", ".", "..") or deleted_name.startswith(WHITEOUT):
            raise InvalidLayerError(f"{path} is an invalid whiteout")
        elif deleted in layer:
            raise InvalidLayerError(f"{deleted} is both written and deleted")
        else:
            self._empty(deleted)
            self.files.pop(deleted, None)

    def _empty(self, folder: str) -> None:
        waiting = [folder]
        while waiting:
            for child in self._children.pop(waiting.pop(), ()):
                self.files.pop(child, None)
                waiting.append(child)

    def _write(self, path: str, entry: Entry, position: int) -> None:
        lower = self.files.get(path)
        if entry.kind != FOLDER:
            self._empty(path)
        elif lower is not None and lower.entry.kind == FOLDER:
            entry = _merge_folders(lower.entry, entry)
        self.files[path] = PlacedEntry(entry, position)
        self._children[posixpath.dirname(path)].add(path)


def _resolve(path: str, entry: Entry, earlier_entries: Mapping[str, Entry]) -> Entry:
    """Checks an entry against the earlier ones of its layer. Returns it, or the target of a hard link."""
    if path == "/" and entry.kind != FOLDER:
        raise InvalidLayerError(f"its root is a {entry.kind}")
    earlier = earlier_entries.get(path)
    if earlier is not None and earlier != entry:
        # Some builders repeat a folder with another mode, and the last one counts everywhere.
        is_repeated_folder = earlier.kind == entry.kind == FOLDER and not earlier.attributes
        is_repeated_whiteout = earlier.kind == entry.kind == FILE and _is_whiteout(path)
        if not (is_repeated_folder or is_repeated_whiteout):
            raise InvalidLayerError(f"{path} has two different entries")
    if entry.kind != HARD_LINK:
        return entry
    # Which of two linked names is the file in the archive depends only on their order.
    target = earlier_entries.get(entry.content)
    if target is None or target.kind not in (FILE, LINK) or _is_whiteout(entry.content):
        raise InvalidLayerError(f"{path} is a hard link, but not to an earlier file or link of the same layer")
    if (entry.mode, entry.uid, entry.gid, entry.attributes) != (target.mode, target.uid, target.gid, target.attributes):
        raise InvalidLayerError(f"{path} is a hard link that changes the permissions of {entry.content}")
    return target


def _check_overlay_markers(path: str, entry: Entry, layer: Mapping[str, Entry]) -> None:
    """Rejects overlayfs's own ways to delete or redirect files, which other storage drivers ignore."""
    if entry.kind == CHARACTER_DEVICE and entry.content == "0:0":
        raise InvalidLayerError(f"{path} is a device that overlayfs treats as a whiteout")
    for name, _ in entry.attributes:
        match = _OVERLAY_ATTRIBUTE.fullmatch(name)
        if match is None or match[1] in _OVERLAY_BOOKKEEPING:
            continue
        if match[1] != "opaque" or posixpath.join(path, OPAQUE) not in layer:
            raise InvalidLayerError(f"{path} has the overlayfs attribute {match[1]}")


def _merge_folders(lower: Entry, upper: Entry) -> Entry:
    """Returns the upper folder, with whatever some engines keep of the lower one."""
    if upper == _NEW_IMPLIED_FOLDER:
        return replace(lower, content=lower.content or _MAYBE_RESET)
    if not lower.attributes:
        return upper
    own = dict(upper.attributes)
    below = {name.removesuffix(_INHERITED): value for name, value in lower.attributes}
    inherited = {name + _INHERITED: value for name, value in below.items() if name not in own}
    return replace(upper, attributes=tuple(sorted([*own.items(), *inherited.items()])))


def _is_whiteout(path: str) -> bool:
    return path.rpartition("/")[2].startswith(WHITEOUT)


def folders_above(path: str) -> Iterator[str]:
    """Yields the ancestors of an absolute path, from the nearest to the root."""
    while path != "/":
        path = path.rpartition("/")[0] or "/"
        yield path
