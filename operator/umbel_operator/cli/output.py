"""Writes files where the user of a command wants them."""

import contextlib
import secrets
import stat
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO

import click

from umbel.common.files import replacing
from umbel.errors import CliError
from umbel.provenance.record_file import NO_RECORD, Record, locate_record, write_record


@contextlib.contextmanager
def writing(path: Path, mode: int = 0o666) -> Iterator[BinaryIO]:
    """Opens a file that replaces the target of ``path`` only after everything was written.

    Anything that is not a regular file, such as a pipe or /dev/stdout, is written directly.

    Args:
        mode: The permissions of a new file.

    Raises:
        OSError: If the file cannot be written.
    """
    target = path.resolve()
    if is_special(path):
        with path.open("wb") as file:
            yield file
        return
    with replacing(target, mode=mode, mark=secrets.token_hex(4)) as file:  # two commands may write the same file
        yield file


def save_record(job: str, model: Path, record: Record | None) -> None:
    """Writes the record beside a model that was just written, or says that there is none. Raises CliError."""
    try:
        write_record(model, record)
    except OSError as error:
        raise CliError(
            f"{locate_record(model)}: cannot be written: {error.strerror}; the model itself is intact"
        ) from None
    if record is None:
        click.echo(f"{job}: its model {NO_RECORD}", err=True)


def is_special(path: Path) -> bool:
    """Whether the path exists and is not a regular file."""
    try:
        return not stat.S_ISREG(path.stat().st_mode)
    except FileNotFoundError:
        return False
