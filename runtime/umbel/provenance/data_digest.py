"""Computes the digest of a silo's dataset, which says whether two runs have used the same data.

It does not depend on where the dataset is mounted, or on the times of its files. It never leaves the silo.
"""

import hashlib
import json
import os
import stat
import threading
from collections.abc import Iterator
from concurrent.futures import Future
from dataclasses import dataclass
from itertools import islice
from typing import NamedTuple

MAX_CONTENT_BYTES = 1 << 30
MAX_ENTRIES = 100_000
SNAPSHOT_VARIABLE = "UMBEL_SNAPSHOT_DIGEST"  # the agent sets it to the digest of a snapshot's values

CONTENT = "content"
NAMES_AND_SIZES = "names and sizes"
VALUES = "values"

DatasetPath = str | os.PathLike[str] | None


@dataclass(frozen=True, slots=True)
class DataDigest:
    """A ``value`` like ``sha256:…`` with what it ``covers``, or no value and the reason for that."""

    value: str | None
    covers: str = ""
    none_because: str = ""

    def describe(self) -> dict[str, str | None]:
        """Returns the fields for a model's record."""
        if self.value is None:
            return {"digest": None, "noDigestBecause": self.none_because}
        return {"digest": self.value, "covers": self.covers}


class _DatasetEntry(NamedTuple):
    name: str  # relative to the dataset
    path: str
    size: int | None  # None for all but regular files


def digest_dataset(path: DatasetPath) -> DataDigest:
    """Returns the digest of this process's dataset, a file or a folder. That of a small file is its SHA-256."""
    if path is None:
        return DataDigest(None, none_because="the dataset has no path")
    if os.environ.get(SNAPSHOT_VARIABLE):
        return DataDigest(os.environ[SNAPSHOT_VARIABLE], VALUES)
    try:
        return _digest_path(os.fspath(path))
    except OSError as error:
        return DataDigest(None, none_because=f"the dataset cannot be read ({error.strerror})")


def start_digest(path: DatasetPath) -> Future[DataDigest]:
    """Runs `digest_dataset` beside the caller. Unlike an executor's, its thread does not delay the process's end."""
    digest: Future[DataDigest] = Future()
    digest.set_running_or_notify_cancel()  # one who stops waiting must not cancel it for the others
    absolute = None if path is None else os.path.abspath(path)  # the caller may change its working directory

    def compute() -> None:
        try:
            digest.set_result(digest_dataset(absolute))
        except Exception as error:
            digest.set_exception(error)

    threading.Thread(target=compute, name="data-digest", daemon=True).start()
    return digest


def _digest_path(path: str) -> DataDigest:
    status = os.stat(path)
    if stat.S_ISDIR(status.st_mode):
        entries = sorted(islice(_walk(path), MAX_ENTRIES + 1))
    elif not stat.S_ISREG(status.st_mode):  # reading a pipe would take the data from the job
        return DataDigest(None, none_because="the dataset is neither a file nor a folder")
    elif status.st_size <= MAX_CONTENT_BYTES:
        return DataDigest(f"sha256:{_hash_file(path)}", CONTENT)
    else:
        entries = [_DatasetEntry(name="", path=path, size=status.st_size)]
    if len(entries) > MAX_ENTRIES:
        return DataDigest(None, none_because=f"the dataset has more than {MAX_ENTRIES:,} entries")
    # A folder with only a database's socket would have the same digest whatever the rows are.
    if all(entry.size is None for entry in entries):
        return DataDigest(None, none_because="the dataset has no files")
    is_small = sum(entry.size or 0 for entry in entries) <= MAX_CONTENT_BYTES
    digest = hashlib.sha256()
    for entry in entries:
        # What this user may not read is not among the job's data.
        is_read = is_small and entry.size and os.access(entry.path, os.R_OK)
        digest.update(json.dumps([entry.name, entry.size, _hash_file(entry.path) if is_read else None]).encode())
    return DataDigest(f"sha256:{digest.hexdigest()}", CONTENT if is_small else NAMES_AND_SIZES)


def _walk(root: str) -> Iterator[_DatasetEntry]:
    """Yields all that is below a folder. It follows links as the job's code would, except those that form a circle."""
    folders = [("", root, [os.stat(root)])]
    while folders:
        prefix, folder, ancestors = folders.pop()
        with os.scandir(folder) as children:
            for child in children:
                # Kubernetes keeps the files of a ConfigMap in a folder like "..2025_01_31", and links to them.
                if child.name.startswith(".."):
                    continue
                name = prefix + child.name
                try:
                    status = child.stat()
                except OSError:
                    if not child.is_symlink():
                        raise
                    status = child.stat(follow_symlinks=False)
                yield _DatasetEntry(name, child.path, status.st_size if stat.S_ISREG(status.st_mode) else None)
                is_open_folder = stat.S_ISDIR(status.st_mode) and os.access(child.path, os.R_OK | os.X_OK)
                if is_open_folder and not any(os.path.samestat(status, ancestor) for ancestor in ancestors):
                    folders.append((f"{name}/", child.path, [*ancestors, status]))


def _hash_file(path: str) -> str:
    """`hashlib.file_digest` clears a new buffer for each file, which takes longer than hashing a small image."""
    digest = hashlib.sha256()
    with open(path, "rb", buffering=0) as file:
        while block := file.read(1 << 18):
            digest.update(block)
    return digest.hexdigest()
