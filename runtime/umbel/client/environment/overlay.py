"""Provides a writable, copy-on-write view of a source directory, which may be read-only or shared between clients.

An overlay file system needs privileges that neither a pod nor a laptop grants. So the directory is filled with symbolic
links, and an audit hook replaces a link by a copy before Python writes to it. The hook does not see native code such as
`torch.save`, so checkpoints are copied beforehand.

To mirror a folder is to recreate it as a real directory with links to its files. A top-level folder is either one link
or is mirrored with all its subfolders, because `os.walk` would skip a linked subfolder. Several ranks may fill one
overlay at the same time.
"""

import contextlib
import itertools
import json
import os
import shutil
import threading
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from umbel.common.contracts import kept_files

PARENTS = ("1", "2", "3")  # the directory lies this deep, so that paths up to ../../.. can be read
MIRRORED_ENTRIES = 200  # a larger folder is mirrored only when something is written to it
COPIED_BYTES = 512 << 20  # of all checkpoints together
CHECKPOINTS = (".pt", ".pth", ".ckpt", ".bin", ".safetensors", ".h5", ".keras", ".pth.tar", ".ubj", ".model")
NEVER_MIRRORED = ("pyvenv.cfg", "conda-meta", "HEAD", "run.json")  # mark environments, Git's folder and Umbel's runs
# The audit events that change a directory, with the positions of their paths.
CHANGES = {"os.mkdir": (0,), "os.remove": (0,), "os.rmdir": (0,), "shutil.rmtree": (0,), "os.rename": (0, 1)}
WALKS = ("os.walk", "pathlib.Path.rglob", "pathlib.Path.walk", "pathlib.Path.glob")
EVENTS = frozenset({"open", *CHANGES, *WALKS})


class Overlay:
    """A copy-on-write view of a folder of the user's code.

    Attributes:
        source: The user's folder.
        root: The directory that holds everything that the overlay creates.
        path: The directory below ``root`` to use in place of ``source``.
    """

    def __init__(self, source: Path, root: Path) -> None:
        self.source = source.resolve()
        self.root = root.resolve()
        self.path = self.root.joinpath(*PARENTS)
        self.uncopied: list[Path] = []  # checkpoints of the source that were too large
        self._budget = COPIED_BYTES
        self._list_of_copies = self.root / Path(kept_files.COPIES).name
        self._lock = threading.RLock()
        self._busy = False

    def fill(self, budget: int | None = None) -> None:
        """Links or copies the source's files into the overlay. Files that were written here earlier stay.

        Args:
            budget: The maximum total size of the checkpoint copies, in bytes.
        """
        if budget is not None:
            self._budget = budget
        self.path.mkdir(parents=True, exist_ok=True)
        for source, destination in zip(self.source.parents, self.path.parents[: len(PARENTS)], strict=False):
            for entry in _entries(source):
                if not entry.name.startswith(".") or entry.name == ".env":
                    _link(Path(entry), destination / entry.name)
        for entry in sorted(_entries(self.source), key=os.path.isdir):  # top-level checkpoints are copied first
            source = Path(entry)
            destination = self.path / entry.name
            if source == self.root:  # the client was started in its own state directory
                continue
            if destination.exists() or self._is_small(source):
                self._mirror(source, destination)
            else:
                _link(source, destination)

    def prune(self) -> None:
        """Removes the links, unmodified copies and empty folders, leaving only the files that were written here."""
        with contextlib.suppress(OSError):
            self._list_of_copies.unlink()
        for folder, folders, files in os.walk(self.root, topdown=False):
            for path in (Path(folder, name) for name in (*folders, *files)):
                with contextlib.suppress(OSError):
                    if self._is_link_or_unmodified_copy(path):
                        path.unlink()
            with contextlib.suppress(OSError):
                os.rmdir(folder)

    def list_written(self) -> Iterator[Path]:
        """Yields the regular files that were written here."""
        for folder, _, names in os.walk(self.path):
            for path in (Path(folder, name) for name in names):
                if path.is_symlink() or not path.is_file():
                    continue
                with contextlib.suppress(OSError):  # the source has no such file
                    if self._is_link_or_unmodified_copy(path):
                        continue
                yield path

    def audit(self, event: str, arguments: tuple[Any, ...]) -> None:
        """Replaces links before Python writes through them or walks the overlay. A hook for `sys.addaudithook`."""
        if event not in EVENTS:
            return
        if event == "open":
            if arguments[2] & (os.O_WRONLY | os.O_RDWR):
                self._unshare(self._inside(arguments[0]), content=True)
        elif event in CHANGES:
            for position in CHANGES[event]:
                self._unshare(self._inside(arguments[position]))
        elif self._inside(arguments[0]) == self.path and (event != "pathlib.Path.glob" or "**" in str(arguments[1])):
            for entry in _entries(self.path):
                self._unshare(Path(entry))

    def _inside(self, name: Any) -> Path | None:
        """Returns the absolute path if it is in the overlay."""
        try:
            path = Path(os.path.abspath(os.fsdecode(name)))
        except TypeError, OSError:  # a file descriptor, or the working directory was deleted
            return None
        return path if path.is_relative_to(self.path) and "__pycache__" not in path.parts else None

    def _unshare(self, path: Path | None, *, content: bool = False) -> None:
        """Replaces the links through which a change of ``path`` would reach the source."""
        if path is None or path == self.path:
            return
        with self._lock:
            if self._busy:  # the hook sees its own writes
                return
            self._busy = True
            try:
                top = self.path / path.relative_to(self.path).parts[0]
                if self._is_link(top):
                    source = top.readlink()
                    if self._can_mirror(source):
                        self._expand(source, top)
                if content and self._is_link(path) and path.is_file() and path.parent.resolve() == path.parent:
                    _copy(path.readlink(), path)
            finally:
                self._busy = False

    def _expand(self, source: Path, link: Path) -> None:
        """Replaces a folder's link with a mirror.

        The mirror is built under a temporary name, because other processes may be reading through the link.
        """
        temporary = _temporary_sibling(link)
        self._mirror(source, temporary)
        try:
            link.unlink()
            temporary.rename(link)
        except OSError:  # another process was faster
            shutil.rmtree(temporary)

    def _mirror(self, source: Path, destination: Path) -> None:
        if destination.is_symlink() or destination.is_file():
            return
        if self._can_mirror(source):
            destination.mkdir(exist_ok=True)
            for entry in _entries(source):
                self._mirror(Path(entry), destination / entry.name)
        elif not destination.exists() and self._reserve_copy(source):
            _copy(source, destination)
            self._record_copy(source, destination)
        else:
            _link(source, destination)

    def _record_copy(self, source: Path, copy: Path) -> None:
        """Records a copy, so that it does not count as a file saved by the user's code unless it changes."""
        status = copy.stat()
        with self._list_of_copies.open("a") as file:
            print(json.dumps([str(source.relative_to(self.source)), status.st_size, status.st_mtime_ns]), file=file)

    def _reserve_copy(self, source: Path) -> bool:
        if not (source.name.endswith(CHECKPOINTS) and os.path.isfile(source) and os.access(source, os.R_OK)):
            return False
        size = source.stat().st_size
        if size > self._budget:
            self.uncopied.append(source)
            return False
        self._budget -= size
        return True

    def _can_mirror(self, source: Path) -> bool:
        if not os.path.isdir(source) or source.is_symlink() or os.path.ismount(source) or source == self.root.parent:
            return False
        return not any(os.path.exists(source / mark) for mark in NEVER_MIRRORED)

    def _is_small(self, source: Path) -> bool:
        return next(itertools.islice(self._below(source), MIRRORED_ENTRIES, None), None) is None

    def _below(self, source: Path) -> Iterator[str]:
        for entry in _entries(source) if self._can_mirror(source) else ():
            yield entry.name
            if entry.is_dir(follow_symlinks=False):
                yield from self._below(Path(entry))

    def _is_link(self, path: Path) -> bool:
        """Whether this is a link into the source."""
        target = path.readlink() if os.path.islink(path) else None
        return target is not None and target.is_relative_to(self.source) and not target.is_relative_to(self.root)

    def _is_link_or_unmodified_copy(self, path: Path) -> bool:
        """Whether this is one of the overlay's links, or a copy that has not changed."""
        if path.is_symlink():
            target = path.readlink()
            return target.is_absolute() and target.name == path.name and not target.is_relative_to(self.root)
        if not path.is_file() or not path.is_relative_to(self.path):
            return False
        copy = path.stat()
        source = (self.source / path.relative_to(self.path)).stat()
        return (copy.st_size, copy.st_mtime_ns) == (source.st_size, source.st_mtime_ns)


def _entries(folder: Path) -> list[os.DirEntry[str]]:
    try:
        with os.scandir(folder) as found:
            return [entry for entry in found if entry.name != "__pycache__"]
    except OSError:
        return []


def _link(source: Path, destination: Path) -> None:
    with contextlib.suppress(FileExistsError):
        destination.symlink_to(source)


def _copy(source: Path, destination: Path) -> None:
    temporary = _temporary_sibling(destination)
    found = source.stat()
    shutil.copyfile(source, temporary)
    os.utime(temporary, ns=(found.st_atime_ns, found.st_mtime_ns))
    temporary.replace(destination)


def _temporary_sibling(path: Path) -> Path:
    return path.with_name(f".{uuid.uuid4().hex}")
