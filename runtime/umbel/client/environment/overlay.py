"""A writable directory in which the files of another directory, its source, can be read.

An overlay file system needs privileges that neither a pod nor a laptop grants. So the directory is filled with symbolic
links, and an audit hook replaces a link by a copy before Python writes to it. The hook does not see native code such as
`torch.save`, so checkpoints are copied beforehand.

A top-level folder is either one link or is mirrored with all its subfolders, because `os.walk` would skip a linked
subfolder. Several ranks may fill one overlay at the same time.
"""

from __future__ import annotations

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

from umbel.common import kept_files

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
    """A writable directory that stands for a folder of the user's code.

    ``root`` holds everything that the overlay makes. ``path`` is the directory that stands for ``source``.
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
        """Adds the source's files. Files that were written here earlier stay. ``budget``: the bytes for copies."""
        if budget is not None:
            self._budget = budget
        self.path.mkdir(parents=True, exist_ok=True)
        for source, own in zip(self.source.parents, self.path.parents[: len(PARENTS)], strict=False):
            for entry in _entries(source):
                if not entry.name.startswith(".") or entry.name == ".env":
                    _link(Path(entry), own / entry.name)
        for entry in sorted(_entries(self.source), key=os.path.isdir):  # top-level checkpoints are copied first
            source = Path(entry)
            own = self.path / entry.name
            if source == self.root:  # the client was started in its own state directory
                continue
            if own.exists() or self._is_small(source):
                self._mirror(source, own)
            else:
                _link(source, own)

    def prune(self) -> None:
        """Removes all but what was written here."""
        with contextlib.suppress(OSError):
            self._list_of_copies.unlink()
        for folder, folders, files in os.walk(self.root, topdown=False):
            for path in (Path(folder, name) for name in (*folders, *files)):
                with contextlib.suppress(OSError):
                    if self._is_borrowed(path):
                        path.unlink()
            with contextlib.suppress(OSError):
                os.rmdir(folder)

    def audit(self, event: str, arguments: tuple[Any, ...]) -> None:
        """The hook for `sys.addaudithook`."""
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
        except (TypeError, OSError):  # a file descriptor, or the working directory was deleted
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
        """Mirrors the folder aside, because other processes may be reading through the link."""
        aside = _beside(link)
        self._mirror(source, aside)
        try:
            link.unlink()
            aside.rename(link)
        except OSError:  # another process was faster
            shutil.rmtree(aside)

    def _mirror(self, source: Path, own: Path) -> None:
        if own.is_symlink() or own.is_file():
            return
        if self._can_mirror(source):
            own.mkdir(exist_ok=True)
            for entry in _entries(source):
                self._mirror(Path(entry), own / entry.name)
        elif not own.exists() and self._reserve_copy(source):
            _copy(source, own)
            self._note_copy(source, own)
        else:
            _link(source, own)

    def _note_copy(self, source: Path, copy: Path) -> None:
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

    def _is_borrowed(self, path: Path) -> bool:
        """Whether this is one of the overlay's links, or a copy that has not changed."""
        if path.is_symlink():
            target = path.readlink()
            return target.is_absolute() and target.name == path.name and not target.is_relative_to(self.root)
        if not path.is_file() or not path.is_relative_to(self.path):
            return False
        own = path.stat()
        source = (self.source / path.relative_to(self.path)).stat()
        return (own.st_size, own.st_mtime_ns) == (source.st_size, source.st_mtime_ns)


def _entries(folder: Path) -> list[os.DirEntry[str]]:
    try:
        with os.scandir(folder) as found:
            return [entry for entry in found if entry.name != "__pycache__"]
    except OSError:
        return []


def _link(source: Path, own: Path) -> None:
    with contextlib.suppress(FileExistsError):
        own.symlink_to(source)


def _copy(source: Path, own: Path) -> None:
    aside = _beside(own)
    found = source.stat()
    shutil.copyfile(source, aside)
    os.utime(aside, ns=(found.st_atime_ns, found.st_mtime_ns))
    aside.replace(own)


def _beside(path: Path) -> Path:
    return path.with_name(f".{uuid.uuid4().hex}")
