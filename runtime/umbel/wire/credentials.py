"""The files with which a process proves its identity."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True, slots=True)
class Credentials:
    """The PEM files of one identity. They are read again whenever they change on disk.

    ``device``: for the certificate of a pool, which all of its devices have, the name of this one: 16 to 64 letters and
    digits, drawn at random.
    """

    certificate: Path
    key: Path
    authorities: Path
    device: str = ""
