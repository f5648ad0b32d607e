"""The files with which a process proves its identity."""

from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True, slots=True)
class Credentials:
    """The PEM files of one identity. They are read again whenever they change on disk.

    Attributes:
        device: This device's name, if the certificate belongs to a pool and so is shared by all its devices. The name
            has 16 to 64 random letters and digits.
    """

    certificate: Path
    key: Path
    authorities: Path
    device: str = ""
