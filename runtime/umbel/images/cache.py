"""Stores what one build leaves for the next. Each entry has a checksum, so a damaged entry reads as a missing one."""

import contextlib
import json
import os
import time
from pathlib import Path
from typing import Any

import xxhash

from umbel.common import files

FORMAT = 1  # of all entries; it is part of the checksum
UNUSED_SECONDS = 30 * 24 * 3600


def find_folder() -> Path:
    """Returns the folder of the builds' cache. Raises RuntimeError for a user without a home."""
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "umbel/builds"


def read(name: str) -> Any:
    """Returns the value that `write` has stored under this name, or None."""
    try:
        path = find_folder() / "entries" / name
        checksum, _, text = path.read_bytes().partition(b"\n")
    except OSError, RuntimeError:
        return None
    if checksum != _checksum(name, text):
        return None
    with contextlib.suppress(OSError):
        os.utime(path)
    return json.loads(text)


def write(name: str, value: object) -> None:
    """Stores a JSON value, and deletes the entries that have not been used for a month. A build needs no cache, so
    errors are ignored."""
    text = json.dumps(value).encode()
    with contextlib.suppress(OSError, RuntimeError):
        folder = find_folder() / "entries"
        folder.mkdir(parents=True, exist_ok=True)
        files.write_private(folder / name, _checksum(name, text) + b"\n" + text)
        for entry in folder.iterdir():
            if entry.stat().st_mtime < time.time() - UNUSED_SECONDS:
                entry.unlink()


def _checksum(name: str, text: bytes) -> bytes:
    return xxhash.xxh3_128_hexdigest(f"{FORMAT} {name} ".encode() + text).encode()
