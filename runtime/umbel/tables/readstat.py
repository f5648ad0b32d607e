"""Reads SAS, Stata and SPSS files with pyreadstat. Values are read as codes, not as value labels."""

import codecs
import datetime
import functools
import re
import struct
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pyarrow as pa

from umbel.tables.columns import DeclaredColumn, key
from umbel.tables.errors import TableError, quoted
from umbel.tables.settings import TableSettings
from umbel.tables.source import BLOCK_ROWS, Block, given_names, names_in, positions, up_to

# How each format begins, by the end of the name of pyreadstat's function. Stata's files before version 13 begin with
# their release, their byte order and a 1.
SIGNATURES = {
    "sas7bdat": rb"\x00{12}\xc2\xea\x81\x60",
    "xport": rb"HEADER RECORD\*{7}LIB",
    "dta": rb"<stata_dta>|[\x68-\x73][\x01\x02]\x01",
    "sav": rb"\$FL[23]",
}
# Display formats of dates, by the option that declares them to pyreadstat, which knows only their common spellings.
DATE_FORMATS = {
    "extra_date_formats": r"%-?t?d.*|(WORDDAT[EX]|EURDF(D[DE]|MY)|NLDATE|MONYY|YYMON|JULIAN|(MMYY|YYMM)[CDNPS]?)[\d.]*",
    "extra_datetime_formats": r"%-?t[cC].*(YY|yy).*"
    r"|(E8601D[NXZ]|B8601D[XZ]|IS8601D[NZ]|NLDATM|EURDFDT|DTMONYY|DTWKDATX)[\d.]*",
}
# SAS shows a datetime with this format as a date. It is stored in seconds, which pyreadstat would read as days.
DTDATE = r"DTDATE[\d.]*"
SAS_EPOCH = datetime.datetime(1960, 1, 1)
# SAS has no February 29 in 4000 and 8000, so its count of days falls behind by one from each of these days on.
SAS_SKIPPED_DAYS = (datetime.date(4000, 2, 29), datetime.date(8000, 2, 29))
XPORT_RECORD = 80  # bytes
XPORT_PADDING = b" \0"  # the format asks for blanks, but zeros after the last row are no sign of a cut either
XPORT_DATASET_HEADER = b"HEADER RECORD*******MEMB"  # the first record of each dataset
XPORT_ROWS_HEADER = b"HEADER RECORD*******OBS"  # the record after which the rows begin
# pyreadstat decodes with iconv, whose names mostly are Python's with hyphens for underscores. These are the exceptions.
ICONV_NAMES = {
    "iso8859-1": "iso-8859-1",
    "iso8859-7": "iso-8859-7",
    "utf-8-sig": "utf-8",
    "mac-roman": "macintosh",
    "cp932": "cp932",
    "shift_jisx0213": "shift_jisx0213",
}
CHUNK_CELLS = 1 << 20
FORMATS = {"sas7bdat": "SAS", "xport": "SAS transport", "dta": "Stata", "sav": "SPSS"}


def readstat_format(start: bytes) -> str | None:
    return next((kind for kind, signature in SIGNATURES.items() if re.match(signature, start)), None)


class ReadstatFile:
    """The reader of these formats. It loads the wanted columns in chunks if the file allows that, or else at once."""

    delimiter: str | None = None

    def __init__(self, path: Path, kind: str, wanted: Sequence[str], settings: TableSettings) -> None:
        _, about = _read(path, kind, encoding=settings.encoding, metadataonly=True)
        if kind == "xport":
            _check_transport_file(path, row_size=sum(about.variable_storage_width[it] for it in about.column_names))
        self.header = given_names(settings, len(about.column_names)) or names_in(about.column_names)
        stored = {name: about.column_names[place] for name, place in positions(self.header, wanted).items()}
        if None in stored.values():
            raise TableError("TableUnreadable", f"a column of this {FORMATS[kind]} file has no name; export it again")
        formats = {field: about.original_variable_types[field] or "" for field in stored.values()}
        self._values = functools.partial(_values, path, kind, formats, settings.encoding)
        self._labels = {name: about.variable_value_labels.get(field, {}) for name, field in stored.items()}
        self._stored = stored
        self._types = about.readstat_variable_types
        self._count = about.number_rows or 0
        self._step = max(1, CHUNK_CELLS // max(1, len(stored)))
        self._whole = None if self._count > self._step and _can_seek(path, kind) else self._load()
        self._last_row = settings.last_row
        self.facts = {"format": FORMATS[kind]}

    def check_labels(self, column: DeclaredColumn, settings: TableSettings) -> None:
        """Checks that the file's value labels agree with the job's names for the codes.

        The check is skipped if the site maps its codes, and so has stated what they mean. It is also skipped if the job
        merges levels, which gives the names a new meaning.

        Raises:
            TableError: The file labels a code with the job's name for another code.
        """
        local = settings.values_of(column)
        if (local and local.codes) or column.levels != column.group_names:
            return
        names = dict(zip(names_in(column.declared), names_in(column.group_names), strict=False))  # without `other`
        known = {*map(key, names.values())}
        labels = self._labels[settings.local_name(column)]
        for code, label in zip(names_in([*labels]), labels.values(), strict=True):
            if code in names and key(label) in known and key(label) != key(names[code]):
                fault = f"the code {code} means {quoted(label)} in the file, but {quoted(names[code])} in the job"
                remedy = f"map the file's codes to the job's `levels` in `localValues.{column.source}.codes`"
                raise TableError(
                    "TableAmbiguous", f"column {column.source}: {fault}; {remedy}", columns=[column.source]
                )

    def blocks(self) -> Iterator[Block]:
        return up_to(self._last_row, self._all_blocks())

    def _all_blocks(self) -> Iterator[Block]:
        number = 1
        chunks = (self._load(row_offset=start, row_limit=self._step) for start in range(0, self._count, self._step))
        for rows in chunks if self._whole is None else [self._whole]:
            for start in range(0, len(rows), BLOCK_ROWS):
                batch = rows.slice(start, BLOCK_ROWS)
                yield Block(range(number, number + len(batch)), {name: batch[name] for name in batch.schema.names})
                number += len(batch)

    def _load(self, **rows: int) -> pa.RecordBatch:
        values = self._values(rows)
        columns = {}
        for name, field in self._stored.items():
            cells = pa.array(values[field], from_pandas=True)
            is_narrow = self._types[field] == "float" and pa.types.is_floating(cells.type)
            columns[name] = cells.cast(pa.float32()) if is_narrow else cells  # Stata's default type
        return pa.record_batch(columns)


def _check_transport_file(path: Path, row_size: int) -> None:
    """Checks that the rows of one dataset, and their padding, fill a SAS transport file to its end.

    The file need not state its number of rows. So pyreadstat reads whatever follows the first header as rows, even
    another dataset, and it drops half a row at the end.

    Raises:
        TableError: The file has several datasets, or is cut off.
    """
    size = path.stat().st_size
    with path.open("rb") as file:
        for record in iter(lambda: file.read(XPORT_RECORD), b""):
            if record.startswith(XPORT_ROWS_HEADER):
                break
        first_row = file.tell()
        # A piece has whole records, so no header is split between two pieces.
        if any(XPORT_DATASET_HEADER in piece for piece in iter(lambda: file.read(10_000 * XPORT_RECORD), b"")):
            raise TableError("TableAmbiguous", "this SAS transport file has several datasets; export only one of them")
        # All rows have one size, so the remainder is what follows the last whole row.
        file.seek(size - (size - first_row) % max(1, row_size))
        after_last_row = file.read()
    if size % XPORT_RECORD or after_last_row.strip(XPORT_PADDING):
        raise TableError("TableUnreadable", "this SAS transport file is truncated, and cannot be read; copy it again")


def _can_seek(path: Path, kind: str) -> bool:
    """Returns whether pyreadstat can jump to a row. If it cannot, reading in chunks takes quadratic time."""
    with path.open("rb") as file:
        start = file.read(1024)
    if kind == "sav":
        return start[72:76] == bytes(4)  # not compressed
    if kind == "dta":
        found = re.search(rb"<map>(.{112})</map>", start, re.DOTALL)
        if found:
            offsets = struct.unpack("<14Q" if b"<byteorder>LSF" in start else ">14Q", found[1])
            return bool(offsets[11] - offsets[10] < 1 << 20)  # the long strings, which are loaded for each chunk
    return kind == "dta"


def _values(
    path: Path, kind: str, formats: dict[str, str], encoding: str | None, rows: dict[str, int]
) -> dict[str, Any]:
    """Returns the cells of the columns in ``formats``, whose display formats tell which of them are dates."""
    dates = {option: [it for it in formats.values() if re.fullmatch(form, it)] for option, form in DATE_FORMATS.items()}
    in_seconds = [field for field, display in formats.items() if re.fullmatch(DTDATE, display)]
    others = sorted(formats.keys() - in_seconds)
    values: dict[str, Any] = _read(path, kind, encoding=encoding, usecols=others, **dates, **rows)[0]
    if in_seconds:
        stored, _ = _read(path, kind, encoding=encoding, usecols=in_seconds, disable_datetime_conversion=True, **rows)
        try:
            for field in in_seconds:
                values[field] = [None if it is None else SAS_EPOCH + datetime.timedelta(0, it) for it in stored[field]]
        except OverflowError:
            raise TableError("TableUnreadable", f"column {field} has a date that is out of range; correct it") from None
    if kind in ("sas7bdat", "xport"):
        for field, cells in values.items():
            if isinstance(next((cell for cell in cells if cell is not None and cell == cell), None), datetime.date):
                values[field] = [_as_sas_shows(cell) if isinstance(cell, datetime.date) else None for cell in cells]
    return values


def _as_sas_shows(read: datetime.date) -> datetime.date:
    """Corrects a date or datetime that was counted from SAS's number in the ordinary calendar.

    Other programs write 31DEC9999 as a number beyond SAS's last day. That stays the last day.
    """
    for skipped in SAS_SKIPPED_DAYS:
        if skipped.toordinal() <= read.toordinal() < datetime.date.max.toordinal():
            read += datetime.timedelta(1)
    return read


def _read(path: Path, kind: str, *, encoding: str | None, **options: Any) -> Any:
    try:
        import pyreadstat  # an extra
    except ImportError:
        text = f"{FORMATS[kind]} files need the extra `readstat`; run pip install pyreadstat, or save the table as CSV"
        raise TableError("TableUnreadable", text) from None
    read = functools.partial(getattr(pyreadstat, f"read_{kind}"), str(path), output_format="dict", **options)
    spelled = encoding and ICONV_NAMES.get(codecs.lookup(encoding).name, encoding.replace("_", "-"))
    try:
        try:
            return read(encoding=spelled)
        except pyreadstat.ReadstatError:
            if spelled == encoding:
                raise
            return read(encoding=encoding)  # some of iconv's own names have underscores, such as ANSI_X3.4-1968
    except OSError, MemoryError, UnicodeError:
        raise  # `reading` has a remedy for each of these
    except Exception as error:  # besides its own errors, the library fails on damaged files with Python's
        fault = f"this {FORMATS[kind]} file cannot be read ({error})"
        remedy = "if it is corrupt, copy or export it again; otherwise set `encoding` to a name like windows-1252"
        raise TableError("TableUnreadable", f"{fault}; {remedy}") from None
