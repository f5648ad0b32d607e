"""Finds the files of a table that is a folder of parts, as Spark, Hive and the warehouses export it."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple
from urllib.parse import unquote

from umbel.tables.errors import TableError
from umbel.tables.settings import TableSettings

PART = re.compile(r"part[-._]\d")
NO_VALUE = "__HIVE_DEFAULT_PARTITION__"
TEXT_FORMATS = ("csv", "tsv")
TEXT_SUFFIXES = (".csv", ".tsv", ".gz")


class Parts(NamedTuple):
    """The ``files`` of one table in their order, which are all Parquet or all text."""

    files: list[Path]
    is_parquet: bool


def find_parts(folder: Path, settings: TableSettings) -> Parts:
    """Returns the files of a folder and its partitions that could be parts; see `is_one_table`."""
    files = list(_list_files(folder))
    # Hive leaves an empty file for a task without rows.
    bare = {file for file in files if not file.suffix and file.is_file() and file.stat().st_size}
    parquet = {file for file in files if file.suffix.lower() == ".parquet"}
    bare_parquet = set(filter(_starts_as_parquet, bare))
    text = {file for file in files if file.suffix.lower() in TEXT_SUFFIXES}
    is_declared_text = bool(text) and settings.format in TEXT_FORMATS
    is_parquet = bool(parquet or bare_parquet) and not is_declared_text
    parts = parquet if is_parquet else text
    if parts:  # beside these, a file without a suffix may be a README
        parts |= {file for file in bare if PART.match(file.name) or (is_parquet and file in bare_parquet)}
    else:  # all of them, so that a damaged part is refused, and not left out
        parts = bare
    return Parts(sorted(parts), is_parquet)


def is_one_table(folder: Path, parts: Parts, settings: TableSettings) -> bool:
    """Whether the site or the names say that these are parts. Other files could be versions of the same rows."""
    if parts.files and (folder / "_delta_log").exists():
        raise TableError("TableAmbiguous", "the files of a Delta table can hold deleted rows; export it as Parquet")
    formats = ("parquet",) if parts.is_parquet else TEXT_FORMATS
    is_declared = settings.format in formats or folder.suffix[1:] in formats
    return bool(parts.files) and (is_declared or all(PART.match(file.name) for file in parts.files))


def list_table_files(path: Path, settings: TableSettings) -> list[Path]:
    """Returns the parts of a folder, or the file ``path`` itself."""
    return find_parts(path, settings).files if path.is_dir() else [path]


def read_partition(part: Path) -> dict[str, str]:
    """Returns the columns that a part's relative path gives, like ``year=2020/part-0.csv``."""
    pairs = (folder.split("=", 1) for folder in part.parent.parts)
    return {unquote(name): "" if value == NO_VALUE else unquote(value) for name, value in pairs}


def unlike_parts(first: Path, other: Path, what: str) -> TableError:
    return TableError(
        "TableAmbiguous", f"{first} and {other} have different {what}; keep only the parts of one table there"
    )


def _list_files(folder: Path) -> Iterator[Path]:
    for entry in folder.iterdir():
        if entry.name[0] in "._":
            continue
        if not entry.is_dir():
            yield entry
        elif "=" in entry.name:
            yield from _list_files(entry)


def _starts_as_parquet(path: Path) -> bool:
    try:
        with path.open("rb") as file:
            return file.read(4) == b"PAR1"
    except PermissionError:  # it need not belong to the table
        return False
