"""Finds the files of a table that is a folder of parts, as Spark, Hive and the warehouses export it."""

import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple
from urllib.parse import unquote

from umbel.common.contracts.analysis_trial_result import MAYBE_COPIES, NOT_READ
from umbel.common.files import exists, is_dir, is_file
from umbel.tables.errors import TableError
from umbel.tables.settings import TableSettings

PART = re.compile(r"part[-._]\d")
# The names that writers give to parts without a suffix.
BARE_PART = re.compile(
    r"part[-._]([mr]-)?\d[-\da-f]*(-of-\d+)?"  # Spark, Hadoop and Beam
    r"|\d{6}_\d+(_copy_\d+)?"  # Hive
    r"|\d{8}_\d{6}_\d{5}_\w{5}_[-\w]+"  # Athena and Trino
    r"|.*0{6}\d{6}"  # BigQuery
    r"|.*_\d+_\d+_\d+"  # Snowflake
    r"|.*\d{4}_part_\d+"  # Redshift
)
TABLE_FILE = re.compile(r".+\.(csv|tsv|parquet)(\.(gz|zip))?|part[-._]\d.*\.gz", re.IGNORECASE)
# What writers and file systems put beside the parts, and never holds rows.
MARKER = re.compile(
    r"_SUCCESS|_metadata|_common_metadata|\..+\.crc"  # Spark, Hadoop and Dask
    r"|.*_\$folder\$"  # an empty folder in S3
    r"|\.DS_Store"
    r"|\.\.data|\.\.\d{4}_[\d_.]+"  # the folders into which the files of a Kubernetes volume are links
)
NULL_PARTITION = "_NULL_"  # Snowflake's folder for the rows whose partition has no value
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
    files = [entry for entry in _list_entries(folder) if not _is_hidden(entry) and not entry.is_dir()]
    # Hive leaves an empty file for a task without rows.
    bare = {file for file in files if not file.suffix and is_file(file) and file.stat().st_size}
    parquet = {file for file in files if file.suffix.lower() == ".parquet"}
    bare_parquet = set(filter(_starts_as_parquet, bare))
    text = {file for file in files if file.suffix.lower() in TEXT_SUFFIXES or _is_packed_text(file)}
    is_declared_text = bool(text) and settings.format in TEXT_FORMATS
    is_parquet = bool(parquet or bare_parquet) and not is_declared_text
    parts = parquet if is_parquet else text
    if parts:  # beside these, a file without a suffix may be a README or a backup, so it needs a writer's name
        named = {file for file in bare if BARE_PART.fullmatch(file.name)}
        parts |= {file for file in named if PART.match(file.name) or (is_parquet and file in bare_parquet)}
    else:  # all of them, so that neither a damaged part nor one with another name is left out
        parts = bare
    return Parts(sorted(parts), is_parquet)


def check_layout(folder: Path, *, has_parts: bool) -> None:
    """Refuses a folder whose files are known not to be the table's rows, each once."""
    names = {entry.name for entry in _list_entries(folder)}
    if names & {".hoodie", ".hoodie_partition_metadata"}:
        fault = "the files of a Hudi table can hold several versions of a row; export it as Parquet"
        raise TableError("TableAmbiguous", fault)
    if has_parts and exists(folder / "_temporary") and not (folder / "_SUCCESS").exists():
        fault = "it has _temporary and no _SUCCESS, so its writer has not finished, and parts can be missing"
        raise TableError("TableUnreadable", f"{fault}; wait for the export, or repeat it")


def check_subfolders(given: Path, table: Path) -> None:
    """Refuses a ``table`` of parts beside a subfolder that has more tables, whose rows may belong to it."""
    is_only_part = given.is_dir() and table.is_file() and PART.match(table.name)
    if not (table.is_dir() or is_only_part):
        return
    folder = table.parent if is_only_part else table
    subfolders = sorted(entry for entry in _list_entries(folder) if _holds_table(entry))
    if subfolders:
        remedy = "move them beside the other parts, or begin the subfolder's name with _ to leave them out"
        fault = f"the tables in {_list_names(subfolders, folder)} would be left out"
        raise TableError("TableAmbiguous", f"{fault}; {remedy}")


def _holds_table(subfolder: Path) -> bool:
    if _is_hidden(subfolder) or not is_dir(subfolder):
        return False
    for _, folders, files in os.walk(subfolder):
        folders[:] = [name for name in folders if not _is_hidden(Path(name))]
        if any(TABLE_FILE.fullmatch(name) or BARE_PART.fullmatch(name) for name in files if not _is_hidden(Path(name))):
            return True
    return False


def is_one_table(folder: Path, parts: Parts, settings: TableSettings) -> bool:
    """Whether the site or the names say that these are parts. Other files could be versions of the same rows."""
    if parts.files and exists(folder / "_delta_log"):
        raise TableError("TableAmbiguous", "the files of a Delta table can hold deleted rows; export it as Parquet")
    formats = ("parquet",) if parts.is_parquet else TEXT_FORMATS
    is_declared = settings.format in formats or folder.suffix[1:] in formats
    return bool(parts.files) and (is_declared or all(PART.match(file.name) for file in parts.files))


def list_table_files(path: Path, settings: TableSettings) -> list[Path]:
    """Returns the parts of a folder, or the file ``path`` itself."""
    return find_parts(path, settings).files if path.is_dir() else [path]


def describe_unread(given: Path, table: Path, settings: TableSettings) -> dict[str, str]:
    """Returns a fact with what else is in the folder ``given``, of which ``table`` is read. It could be more rows.

    Another fact names the parts without a suffix that lack a writer's name, if other parts have one.
    """
    if not given.is_dir():
        return {}
    folders = {folder for folder in (table, *table.parents) if folder.is_relative_to(given) and folder.is_dir()}
    entries = {entry for folder in folders for entry in _list_entries(folder)}
    parts = list_table_files(table, settings)
    others = entries - folders - set(parts)
    unread = sorted(
        (entry for entry in others if not MARKER.fullmatch(entry.name)), key=lambda it: (_is_hidden(it), it)
    )
    unnamed = [part for part in parts if not part.suffix and not BARE_PART.fullmatch(part.name)]
    facts = {NOT_READ: unread, MAYBE_COPIES: unnamed if unnamed != parts else []}
    return {fact: _list_names(paths, given) for fact, paths in facts.items() if paths}


def _list_names(entries: list[Path], folder: Path) -> str:
    names = [f"{entry.relative_to(folder)}{'/' if entry.is_dir() else ''}" for entry in entries[:MOST_UNREAD]]
    more = f", and {len(entries) - MOST_UNREAD:,} more" if len(entries) > MOST_UNREAD else ""
    return ", ".join(names) + more


def read_partitions(folder: Path, settings: TableSettings) -> dict[Path, dict[str, str]]:
    """Returns each part of a table, with the columns that its path gives, like ``year=2020/part-0.csv``."""
    subfolders = {part: part.relative_to(folder).parent.parts for part in list_table_files(folder, settings)}
    partitions = {}
    for part, names in subfolders.items():
        pairs = (name.split("=", 1) for name in names if name != NULL_PARTITION)
        partitions[part] = {unquote(name): "" if value == NO_VALUE else unquote(value) for name, value in pairs}
    no_values = {name: "" for partition in partitions.values() for name in partition}
    return {part: no_values | own if NULL_PARTITION in subfolders[part] else own for part, own in partitions.items()}


def unlike_parts(first: Path, other: Path, what: str) -> TableError:
    return TableError(
        "TableAmbiguous", f"{first} and {other} have different {what}; keep only the parts of one table there"
    )


def _list_entries(folder: Path) -> Iterator[Path]:
    """Yields the files and the other subfolders of a folder and its partitions."""
    entries = list(folder.iterdir())
    named_like_partitions = [entry for entry in entries if "=" in entry.name and entry.name[0] != "." and is_dir(entry)]
    # Spark reads `_year=2020`, since a column's name can begin so. Beside visible partitions, it would be a copy.
    partitions = {entry for entry in named_like_partitions if not _is_hidden(entry)} or set(named_like_partitions)
    for entry in entries:
        if entry in partitions or (partitions and entry.name == NULL_PARTITION and is_dir(entry)):
            yield from _list_entries(entry)
        else:
            yield entry


def _is_hidden(entry: Path) -> bool:
    return entry.name[0] in "._"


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
