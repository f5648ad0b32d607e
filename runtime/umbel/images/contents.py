"""``python -m umbel.images.contents``: lists a job's files in its image, to compare them with the job's folder.

The last line on stdout is a `Contents`, as a JSON list.
"""

import json
import os
import stat
from pathlib import Path
from typing import NamedTuple

import xxhash

from umbel.images import staging

BLOCK_BYTES = 1024 * 1024


class Contents(NamedTuple):
    """What an image has of a job.

    Attributes:
        files: The result of `describe_file` for each file and link in /app, by relative path.
        folders: The mode of each folder in /app, by relative path.
        has_reusable_weights: Whether the next full build would reuse all weights, and not download some again.
    """

    files: dict[str, str]
    folders: dict[str, int]
    has_reusable_weights: bool


def describe_file(path: Path, mode: int) -> str:
    """Describes a link by its target, and a file by ``mode`` and its content. Raises OSError."""
    if path.is_symlink():
        return f"link to {os.readlink(path)}"
    digest = xxhash.xxh3_128()
    if path.is_file():  # reading a pipe would block
        with path.open("rb") as file:
            while block := file.read(BLOCK_BYTES):
                digest.update(block)
    return f"{mode:o} {digest.hexdigest()}"


def list_contents(app: Path, weights: Path) -> Contents:
    modes = {path: path.lstat().st_mode for path in app.rglob("*")}
    files = {path: describe_file(path, mode) for path, mode in modes.items() if not stat.S_ISDIR(mode)}
    return Contents(
        files={path.relative_to(app).as_posix(): description for path, description in files.items()},
        folders={path.relative_to(app).as_posix(): stat.S_IMODE(modes[path]) for path in modes.keys() - files.keys()},
        has_reusable_weights=staging.are_all_reusable(weights),
    )


if __name__ == "__main__":
    print(json.dumps(list_contents(staging.APP, staging.WEIGHTS)))
