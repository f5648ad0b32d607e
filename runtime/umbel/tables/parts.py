"""Finds the files of a table that is a folder of parts, as Spark, Hive and the warehouses export it."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple
from urllib.parse import unquote

from umbel.common.tried_analysis import NOT_READ
from umbel.tables.errors import TableError
from umbel.tables.settings import TableSettings

PART = re.compile(r"part[-._]\d")
NO_VALUE = "__HIVE_DEFAULT_PARTITION__"
TEXT_FORMATS = ("csv", "tsv")
TEXT_SUFFIXES = (".csv", ".tsv", ".gz")
UNREADABLE_COMPRESSIONS = (".bz2", ".xz", ".zst", ".lz4", ".snappy", ".deflate", ".br")
MOST_UNREAD = 5  # names that are shown


class Parts(NamedTuple):
    """The ``files`` of one table in their order, which are all Parquet or all text."""

    files: list[Path]
    is_parquet: bool


def find_parts(folder: Path, settings: TableSettings) -> Parts:
    """Returns the files of a folder and its partitions that could be parts; see `is_one_table`."""
    files = [entry for entry in _list_entries(folder) if not entry.is_dir()]
    # Hive leaves an empty file for a task without rows.
    bare = {file for file in files if not file.suffix and file.is_file() and file.stat().st_size}
    parquet = {file for file in files if file.suffix.lower() == ".parquet"}
    bare_parquet = set(filter(_starts_as_parquet, bare))
    text = {file for file in files if file.suffix.lower() in TEXT_SUFFIXES or _is_packed_text(file)}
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


def describe_unread(given: Path, table: Path, settings: TableSettings) -> dict[str, str]:
    """Returns a fact with what else is in the folder ``given``, of which ``table`` is read. It could be more rows."""
    if not given.is_dir():
        return {}
    folders = {folder for folder in (table, *table.parents) if folder.is_relative_to(given) and folder.is_dir()}
    entries = {entry for folder in folders for entry in _list_entries(folder)}
    unread = sorted(entries - folders - set(list_table_files(table, settings)))
    names = [f"{entry.relative_to(given)}{'/' if entry.is_dir() else ''}" for entry in unread[:MOST_UNREAD]]
    more = f", and {len(unread) - MOST_UNREAD:,} more" if len(unread) > MOST_UNREAD else ""
    return {NOT_READ: ", ".join(names) + more} if unread else {}


def read_partition(part: Path) -> dict[str, str]:
    """Returns the columns that a part's relative path gives, like ``year=2020/part-0.csv``."""
    pairs = (folder.split("=", 1) for folder in part.parent.parts)
    return {unquote(name): "" if value == NO_VALUE else unquote(value) for name, value in pairs}


def unlike_parts(first: Path, other: Path, what: str) -> TableError:
    return TableError(
        "TableAmbiguous", f"{first} and {other} have different {what}; keep only the parts of one table there"
    )


def _list_entries(folder: Path) -> Iterator[Path]:
    """Yields the files and the other subfolders of a folder and its partitions, except hidden ones."""
    for entry in folder.iterdir():
        if entry.name[0] in "._":
            continue
        if "=" in entry.name and entry.is_dir():
            yield from _list_entries(entry)
        else:
            yield entry


def _is_packed_text(file: Path) -> bool:
    """Whether it is like ``part-1.csv.bz2``, and not also there unpacked. Such a part must not be left out."""
    unpacked = file.with_suffix("")
    is_packed = file.suffix.lower() in (".zip", *UNREADABLE_COMPRESSIONS)
    return is_packed and unpacked.suffix[1:].lower() in TEXT_FORMATS and not unpacked.exists()


def _starts_as_parquet(path: Path) -> bool:
    try:
        with path.open("rb") as file:
            return file.read(4) == b"PAR1"
    except PermissionError:  # it need not belong to the table
        return False
