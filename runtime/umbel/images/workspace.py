"""Gives a builder a temporary copy of the selected files, so that it never sees the job's folder."""

import contextlib
import os
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

from umbel.errors import CliError
from umbel.images.selection import Selection


@contextlib.contextmanager
def copy_selection(selection: Selection) -> Iterator[tuple[Path, Path]]:
    """Yields a copy of the Containerfile, and the build context. No ignore file applies to them. Raises CliError."""
    with tempfile.TemporaryDirectory(prefix="umbel-build-") as private:  # which keeps other users out
        containerfile, copy = Path(private, selection.containerfile.name), Path(private, "job")
        try:
            shutil.copyfile(selection.containerfile, containerfile)
            _copy_files(selection, copy)
        except OSError as error:
            remedy = "make its files readable, or set TMPDIR to a folder with more free space"
            raise CliError(f"{selection.folder}: cannot be copied for the build: {error}; {remedy}") from error
        yield containerfile, copy


def _copy_files(selection: Selection, target: Path) -> None:
    parents = (parent for path in (*selection.files, *selection.empty_folders) for parent in path.parents)
    folders = sorted({Path(), *selection.empty_folders, *parents})
    for path in folders:
        (target / path).mkdir()
    for path in selection.files:
        source = selection.folder / path
        if source.is_symlink():
            (target / path).symlink_to(os.readlink(source))
            continue
        try:
            os.link(source, target / path)  # spares copying a large model
        except OSError:
            shutil.copy2(source, target / path)
    for path in folders:
        shutil.copymode(selection.folder / path, target / path)
