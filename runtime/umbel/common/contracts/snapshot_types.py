"""How the agent tells a client that its dataset is a snapshot, and which type each column had in the database."""

import os
from pathlib import Path

TYPES_VARIABLE = "UMBEL_SNAPSHOT_TYPES"  # has one of the following letters for each column
NUMBER = "n"
DATE = "d"  # also a timestamp
OTHER = "t"
STEM = "snapshot"  # of the file's name


def find_snapshot_types(path: Path) -> str | None:
    """Returns the letters if the file is this process's snapshot. One that Umbel 0.7.0 has taken has none."""
    return os.environ.get(TYPES_VARIABLE) if path.stem == STEM else None
