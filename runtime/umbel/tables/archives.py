"""Opens a text table that is compressed by gzip, or is the only file in a zip archive."""

import gzip
import zipfile
from pathlib import Path, PurePosixPath
from typing import IO, Any, cast

from umbel.tables.errors import TableError, quoted

GZIP = b"\x1f\x8b"
ZIP = b"PK\x03\x04"
TEXT_SUFFIXES = (".csv", ".tsv", ".txt", ".data")
WORKBOOK_PARTS = {"[content_types].xml", "xl/workbook.xml", "mimetype", "content.xml"}  # xlsx and ods are zip files too


class Archive(zipfile.ZipFile):
    """A zip file for reading. For what it cannot read, `ZipFile` raises a RuntimeError; this raises `TableError`."""

    def __init__(self, file: Path | IO[bytes]) -> None:
        try:
            super().__init__(file)
        except RuntimeError as error:
            raise TableError("TableUnreadable", f"the file is corrupt or is not a table ({error})") from None

    def open(self, name: str | zipfile.ZipInfo, *args: Any, **options: Any) -> IO[bytes]:
        try:
            return super().open(name, *args, **options)
        except RuntimeError:
            member = name if isinstance(name, str) else name.filename
            text = (
                f"{quoted(member)} in the archive is password-protected or uses an unsupported compression; extract it"
            )
            raise TableError("TableUnreadable", text) from None


def is_archive(path: Path) -> bool:
    """Whether this is a zip file that is not a workbook."""
    if _start_of(path) != ZIP:
        return False
    with Archive(path) as archive:
        return WORKBOOK_PARTS.isdisjoint(name.lower() for name in archive.namelist())


def bytes_of(path: Path) -> IO[bytes]:
    """Returns the text file's bytes, decompressed."""
    start = _start_of(path)
    if start != ZIP:
        return cast(IO[bytes], gzip.open(path)) if start.startswith(GZIP) else path.open("rb")
    with Archive(path) as archive:  # an open member outlives it
        return archive.open(_only_table(archive))


def _start_of(path: Path) -> bytes:
    with path.open("rb") as file:
        return file.read(len(ZIP))


def _only_table(archive: zipfile.ZipFile) -> str:
    """Returns the name of the archive's single table.

    Hidden files, such as those that macOS adds, do not count, nor does a .txt beside a table.
    """
    visible = [name for name in archive.namelist() if not PurePosixPath(name).name.startswith(".")]
    found = [name for name in visible if name.lower().endswith(TEXT_SUFFIXES)]
    found = [name for name in found if not name.lower().endswith(".txt")] or found
    if len(visible) == 1 and not PurePosixPath(visible[0]).suffix:  # as pandas writes `to_csv("table.zip")`
        return visible[0]
    if len(found) > 1:
        names = ", ".join(map(quoted, found[:5]))
        raise TableError(
            "TableAmbiguous", f"the archive has several tables ({names}); extract it, and specify one file"
        )
    if not found:
        raise TableError(
            "TableUnreadable", "the archive has no CSV or TSV file; extract the table if it has another format"
        )
    return found[0]
