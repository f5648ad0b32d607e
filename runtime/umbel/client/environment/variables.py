"""Reads secret environment variables from files, so that no command line or batch script contains their values."""

import os
from collections.abc import Iterable
from pathlib import Path

from umbel.errors import CliError


def from_files(options: Iterable[str]) -> dict[str, str]:
    """Returns the values of secret variables by name. A file's final line break is not part of the value.

    Args:
        options: The values of ``--secret-env``, each in the form NAME=FILE.

    Raises:
        CliError: An option is malformed, or its file is unreadable or not text.
    """
    secrets = {}
    for option in options:
        name, _, file = option.partition("=")
        if not name or not file:
            raise CliError("--secret-env: expected a name and a file; use the form --secret-env NAME=FILE")
        try:
            value = Path(file).read_bytes()
        except OSError as error:  # the file is not named, since a secret may have been given in its place
            raise CliError(f"--secret-env {name}: {error.strerror}; specify a file that the client can read") from None
        if b"\0" in value:
            raise CliError(f"--secret-env {name}: {file} is not a text file; read the file directly in your code")
        secrets[name] = os.fsdecode(value).removesuffix("\n").removesuffix("\r")
    return secrets
