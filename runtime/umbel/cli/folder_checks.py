"""Checks the folders that a server or client is called with, before anything starts."""

import os
from pathlib import Path

from umbel.errors import CliError

IDENTITY = ("tls.crt", "tls.key", "ca.crt")


def check_state(folder: Path) -> None:
    """Make the folder if it does not exist. Raises CliError if it cannot be written to."""
    try:
        folder.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise CliError(f"--state {folder}: cannot be created: {error.strerror}; choose another folder") from error
    if not os.access(folder, os.W_OK | os.X_OK):
        raise CliError(f"--state {folder}: is not writable; check its permissions")


def check_identity(folder: Path) -> None:
    """Checks that the folder has all files of a TLS identity.

    Raises:
        CliError: A file is missing or unreadable.
    """
    for name in IDENTITY:
        if not os.access(folder / name, os.R_OK):
            raise CliError(f"--tls {folder}: {name} cannot be read; the folder must contain {', '.join(IDENTITY)}")
