"""A silo's table as the declared columns, in batches of float64."""

import contextlib
import functools
import graphlib
import logging
import os
import tempfile
import weakref
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Self

import numpy as np
import xxhash

from umbel.common.contracts.analysis_trial_result import list_table_warnings
from umbel.common.contracts.snapshot_types import find_snapshot_types
from umbel.common.files import exists, stamp, write_private
from umbel.manifest.expressions import columns_in, parse_expression
from umbel.sdk.questions import QuestionContext
from umbel.tables.archives import is_archive
from umbel.tables.columns import DeclaredColumn, columns_of
from umbel.tables.converter import categorized
from umbel.tables.decimal_marks import DecimalMarks
from umbel.tables.errors import AbsentColumns, TableError
from umbel.tables.expressions import UndefinedValue, evaluate
from umbel.tables.instants import describe_zone
from umbel.tables.later_columns import LaterColumns
from umbel.tables.local_values import check_mapped_columns, converter_of
from umbel.tables.parquet import ParquetFile
from umbel.tables.parts import (
    PART,
    check_layout,
    check_subfolders,
    describe_unread,
    find_parts,
    is_one_table,
    list_table_files,
)
from umbel.tables.person_numbers import PERSON, PersonNumbers
from umbel.tables.reading import reading
from umbel.tables.readstat import ReadstatFile, readstat_format
from umbel.tables.settings import TableSettings
from umbel.tables.snapshot_csv import SnapshotCsv
from umbel.tables.source import TableFile
from umbel.tables.store import Batch, Store
from umbel.tables.text_file import TextFile
from umbel.tables.text_parts import TextParts
from umbel.tables.totals import TotalsRowCheck
from umbel.tables.workbook import Workbook

SUFFIXES = (".csv", ".tsv", ".data", ".gz", ".parquet", ".xlsx", ".xls", ".ods")
READSTAT_SUFFIXES = (".sas7bdat", ".xpt", ".dta", ".sav", ".zsav")
STARTS = {b"PAR1": "parquet", b"PK\x03\x04": "xlsx", b"\xd0\xcf\x11\xe0": "xlsx"}
DIGEST_FILE = "table-digest"
CHANGED = "the table has changed since the job began; restore the earlier file, or start a new job"

log = logging.getLogger("umbel.client")


class Table:
    """A silo's table, checked and converted to the declared columns. Every method can raise ``TableError``.

    Attributes:
        columns: The declared columns, except those in ``later``.
        later: The columns that use a step's result.
        digest: A hash of the file's bytes.
        facts: How the file was read.
    """

    def __init__(
        self, path: Path, columns: Mapping[str, DeclaredColumn], settings: TableSettings, digest: str | None
    ) -> None:
        settings.check_offered(columns.values())
        self.later = LaterColumns(columns)
        self.columns = self.later.stored
        self.settings = settings
        with reading(path):
            self.path = file_at(path, settings)
            if digest is None:  # a job that has begun keeps its rows
                check_subfolders(path, self.path)
        with reading(self.path):
            self._stamp = _stamps(self.path, self.settings)
            self.digest = _digest_of(self.path, self.settings)
            if digest not in (None, self.digest):
                raise TableError("TableChanged", CHANGED)
        self.persons = 0  # their number, if the site names the column that identifies them
        self._store = Store([*self.columns, *([PERSON] if settings.person else [])])
        self.close = weakref.finalize(self, self._store.close)
        try:
            with reading(self.path):
                self.facts = self._parse() | describe_unread(path, self.path, settings)
            self.check_unchanged()
        except BaseException:
            self.close()
            raise
        self.rows = self._store.rows

    @classmethod
    def open(
        cls,
        path: str | os.PathLike[str],
        columns: Mapping[str, Mapping[str, Any] | None],
        settings: Mapping[str, Any] | TableSettings | None = None,
        *,
        digest: str | None = None,
    ) -> Table:
        """Reads and checks the whole table.

        Args:
            path: A file, or a folder with one table.
            columns: spec.analysis.columns as plain JSON.
            digest: The table's digest from earlier in this job.
        """
        return cls(Path(path), columns_of(columns), TableSettings.model_validate(settings or {}), digest)

    def batches(self, names: Iterable[str] | None = None) -> Iterator[Batch]:
        """Yields new arrays of the columns ``names``, or of all. NaN is missing, and a level is its index."""
        self.check_unchanged()
        return self.later.batches(self._store, list(self.columns if names is None else names))

    def batches_with_persons(self, names: Iterable[str]) -> Iterator[Batch]:
        """Is `batches`, with the number of each row's person under `PERSON` if the site identifies them."""
        if not self.settings.person:
            return self.batches(names)
        return (
            batch | persons for batch, persons in zip(self.batches(names), self._store.batches([PERSON]), strict=True)
        )

    def check_unchanged(self) -> None:
        """Checks that the file's content is unchanged. Touching the file, or replacing it with a copy, is no change.

        Raises:
            TableError: The content has changed.
        """
        with reading(self.path):
            now = _stamps(self.path, self.settings)
            if now == self._stamp:
                return
            if None in now.values() or _digest_of(self.path, self.settings) != self.digest:
                raise TableError("TableChanged", CHANGED)
        self._stamp = now

    def log_warnings(self, dataset: str) -> None:
        """Writes into the silo's log which files were not read, or may be copies."""
        for warning in list_table_warnings(self.facts, dataset):
            log.warning("%s", warning)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _is_stored_as_numbers(self, column: DeclaredColumn) -> bool:
        local = self.settings.values_of(column)
        if local and (local.codes or local.converts_unit):
            return local.converts_unit
        return not (column.declared or column.date)

    def _source(self, read: Mapping[str, DeclaredColumn], local: Mapping[str, str]) -> TableFile:
        """Opens the file for the columns ``read``, which it knows by the names ``local``."""
        wanted = list(dict.fromkeys(filter(None, [*local.values(), self.settings.person])))
        try:
            source = source_of(self.path, wanted, self.settings)
        except AbsentColumns as error:
            if self.settings.person in error.names:
                text = (
                    f"there is no column {self.settings.person!r}; set `person` to the column that identifies a person"
                )
                raise TableError("PersonMissing", text) from None
            absent = dict.fromkeys(column.source for name, column in read.items() if local[name] in error.names)
            raise TableError("ColumnMissing", error.text, columns=list(absent)) from None
        check_mapped_columns(self.settings, source.header)
        if isinstance(source, ReadstatFile):
            for column in read.values():
                source.check_labels(column, self.settings)
        return source

    def _parse(self) -> dict[str, str]:
        absent = _not_collected(self.columns, self.settings)
        present = {name: column for name, column in self.columns.items() if name not in absent}
        read = {name: column for name, column in present.items() if not column.compute}
        local = {name: self.settings.local_name(column) for name, column in read.items()}
        source = self._source(read, local)
        numeric = {local[name]: column.source for name, column in read.items() if self._is_stored_as_numbers(column)}
        marks = marks_of(self.path, source, self.settings, list(numeric))
        totals = TotalsRowCheck()
        converters = {
            name: converter_of(column, self.settings, functools.partial(marks.of, local[name]), totals)
            for name, column in read.items()
        }
        for name in (name for name, column in read.items() if column.date):
            cells = (block.cells[local[name]] for block in source.blocks())
            # The site's `dateFormat` is for text, and not for the dates that a snapshot has written in ISO's form.
            is_iso = isinstance(source, SnapshotCsv) and source.has_dates(local[name])
            converters[name].dates.choose_notation(self.settings, cells, is_iso=is_iso)
        computed = _ComputedColumns(present)
        persons = PersonNumbers(self.settings.person or "")
        for block in source.blocks():
            values = {name: convert(block.cells[local[name]], block.rows) for name, convert in converters.items()}
            computed.add_to(values, block.rows)
            values |= {name: np.full(len(block.rows), np.nan) for name in absent}
            if self.settings.person:
                values[PERSON] = persons(block.cells[self.settings.person], block.rows)
            with _translate_storage_errors():
                self._store.append(values, len(block.rows))
        self.persons = len(persons)
        marks.check(numeric)
        if not self.settings.all_records and not find_snapshot_types(self.path):  # a query's rows are all records
            totals.check()
        with _translate_storage_errors():
            self._store.finish()
        counted = {"persons": f"{self.persons:,}"} if self.settings.person else {}
        in_zone = {
            read[name].source: None for name, converter in converters.items() if converter.dates.clock.has_used_zone
        }
        zone = describe_zone(self.settings.time_zone, in_zone)
        return source.facts | self.settings.facts | zone | marks.facts | counted


def _not_collected(columns: Mapping[str, DeclaredColumn], settings: TableSettings) -> set[str]:
    """Returns the columns that the silo lacks, and all that follow from them, even `death is not missing`."""
    inputs = {
        name: {*columns_in(parse_expression(own.compute))} if own.compute else set() for name, own in columns.items()
    }
    absent = {name for name, column in columns.items() if not column.compute and settings.lacks(column.source)}
    for name in graphlib.TopologicalSorter(inputs).static_order():
        if inputs.get(name, set()) & absent:
            absent.add(name)
    return absent


class _ComputedColumns:
    """The columns that have `compute`, in an order in which each comes after those that it uses."""

    def __init__(self, columns: Mapping[str, DeclaredColumn]) -> None:
        self._columns = columns
        self._levels = {name: column.levels or () for name, column in columns.items()}
        parsed = {name: parse_expression(column.compute) for name, column in columns.items() if column.compute}
        order = graphlib.TopologicalSorter({name: columns_in(expression) for name, expression in parsed.items()})
        self._expressions = {name: parsed[name] for name in order.static_order() if name in parsed}

    def add_to(self, batch: Batch, rows: Sequence[int]) -> None:
        for name, expression in self._expressions.items():
            try:
                batch[name] = categorized(self._columns[name], evaluate(expression, batch, self._levels))
            except UndefinedValue as error:
                remedy = "declare such values as `missing` in the columns that it uses, or avoid them with if(…)"
                text = f"row {rows[error.position]}: the column {name} needs {error.cause}; {remedy}"
                raise TableError("NotComputable", text, f"{name}: {error.cause}", columns=[name]) from None


def table_of(ctx: QuestionContext) -> Table:
    """Returns the silo's table with the columns of the approved analysis. It is read once, and after a restart it must
    be the same file."""
    if Table not in ctx.cache:
        if ctx.dataset.path is None:
            raise TableError("TableUnreadable", f"the dataset {ctx.dataset.name} has no path", "no table was specified")
        kept = ctx.state_dir and ctx.state_dir / DIGEST_FILE
        digest = kept_digest(ctx.state_dir) if ctx.state_dir else None
        table = Table.open(ctx.dataset.path, (ctx.analysis or {}).get("columns", {}), ctx.table, digest=digest)
        table.log_warnings(ctx.dataset.name)
        if kept and digest is None:
            kept.parent.mkdir(parents=True, exist_ok=True)
            write_private(kept, table.digest.encode())
        ctx.cache[Table] = table
    found: Table = ctx.cache[Table]
    found.check_unchanged()
    return found


def kept_digest(state: Path) -> str | None:
    """Returns the digest of the table with which a silo began the job, or None if it has not read one yet."""
    file = state / DIGEST_FILE
    return file.read_text() if exists(file) else None


def file_at(path: Path, settings: TableSettings) -> Path:
    """Returns ``path``, or the only table in it if it is a folder that does not consist of parts."""
    if not path.is_dir():
        return path
    names = sorted(entry.name for entry in path.iterdir() if entry.name[0] not in ".~")
    # A .txt beside a table is a description, and a .zip beside it is what it was unpacked from.
    kinds = SUFFIXES, READSTAT_SUFFIXES, ".txt", ".zip"
    groups = ([name for name in names if name.lower().endswith(suffixes)] for suffixes in kinds)
    tables = next(filter(None, groups), [])
    parts = find_parts(path, settings)
    # Beside a lone table, text with another name than a part's is a README or an archive.
    others = [file for file in parts.files if parts.is_parquet or PART.match(file.name)]
    is_alone = len(tables) == 1 and others in ([], [path / tables[0]])
    check_layout(path, has_parts=not is_alone or bool(PART.match(tables[0])))
    if not is_alone and is_one_table(path, parts, settings):
        return path
    if len(tables) == 1:
        return file_at(path / tables[0], settings)
    setting = f"set `format: {'parquet' if parts.is_parquet else 'csv'}`"
    if tables and settings.format == "parquet" and not parts.is_parquet:
        raise TableError("TableUnreadable", f"`format` is parquet, but the folder has no Parquet file; {setting}")
    if tables:
        could_be_parts = {path / name for name in tables} <= set(parts.files)
        remedy = "specify one file" + (f", or {setting} if they are the parts of one table" if could_be_parts else "")
        raise TableError("TableAmbiguous", f"the folder has several tables ({', '.join(tables[:5])}); {remedy}")
    remedy = f"; {setting} to read its partitions, or its files without a suffix" if parts.files else ""
    raise TableError("TableUnreadable", f"the folder has no CSV, TSV, Parquet or xlsx file{remedy}")


def source_of(path: Path, wanted: Sequence[str], settings: TableSettings) -> TableFile:
    if path.is_dir():
        reader = ParquetFile if find_parts(path, settings).is_parquet else TextParts
        return reader(path, wanted, settings)
    types = find_snapshot_types(path)
    if types and path.suffix == ".csv":
        return SnapshotCsv(path, types, wanted, settings)
    with path.open("rb") as file:
        start = file.read(32)
    if not settings.format:
        package = readstat_format(start)
        if package:
            return ReadstatFile(path, package, wanted, settings)
    kind = settings.format or STARTS.get(start[:4])
    if kind == "parquet":
        return ParquetFile(path, wanted, settings)
    is_workbook = kind == "xlsx" and not is_archive(path)
    return Workbook(path, wanted, settings) if is_workbook else TextFile(path, wanted, settings)


def marks_of(path: Path, source: TableFile, settings: TableSettings, numeric: Sequence[str] = ()) -> DecimalMarks:
    if isinstance(source, TextFile | TextParts | Workbook):  # the wanted columns have told which row is the header
        return DecimalMarks(source, source.with_all_columns, settings.decimal, numeric)
    return DecimalMarks(source, lambda: source_of(path, wanted=(), settings=settings), settings.decimal, numeric)


@contextlib.contextmanager
def _translate_storage_errors() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        text = (
            f"its columns cannot be kept in {tempfile.gettempdir()} ({error.strerror}); free up disk space, or set "
            "TMPDIR"
        )
        raise TableError("TableTooLarge", text) from None


def _stamps(path: Path, settings: TableSettings) -> dict[Path, object]:
    return {part: stamp(part) for part in list_table_files(path, settings)}


def _digest_of(path: Path, settings: TableSettings) -> str:
    digest = xxhash.xxh3_128()
    for part in list_table_files(path, settings):
        digest.update(os.fsencode("/".join(part.relative_to(path).parts)))  # a partition's name is a column's value
        with part.open("rb") as file:
            while chunk := file.read(1 << 20):
                digest.update(chunk)
    return digest.hexdigest()
