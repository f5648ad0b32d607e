"""What the readers of all formats have in common: they find the header, and yield the wanted cells in blocks."""

import difflib
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

import pyarrow as pa

from umbel.tables.columns import key, tidy
from umbel.tables.errors import AbsentColumns, TableError, quoted
from umbel.tables.settings import TableSettings

BLOCK_ROWS = 1 << 15
HEADER_ROWS = 100  # the header is looked for among the first rows
type Cells = pa.Array | list[Any]  # a list holds a workbook's cells, whose types differ


@dataclass(frozen=True)
class Block:
    """Consecutive rows of a table.

    Attributes:
        rows: Each row's number, as a spreadsheet shows it.
        cells: Each column's cells, under the requested name.
    """

    rows: Sequence[int]
    cells: Mapping[str, Cells]


class TableFile(Protocol):
    """The reader for one file format.

    Attributes:
        header: The names of all columns.
        facts: How the file is read, for the silo's administrator.
        delimiter: None unless the file is a text file.
    """

    header: list[str]
    facts: dict[str, str]
    delimiter: str | None

    def blocks(self) -> Iterator[Block]: ...


def up_to(last_row: int | None, blocks: Iterable[Block]) -> Iterator[Block]:
    """Yields blocks that skip no row, up to the row with this number."""
    for block in blocks:
        if last_row and last_row in block.rows:
            count = block.rows.index(last_row) + 1
            yield Block(block.rows[:count], {name: cells[:count] for name, cells in block.cells.items()})
            return
        yield block


def find_header(rows: Iterable[Sequence[Any]], wanted: Sequence[str]) -> tuple[tuple[int, int], int]:
    """Returns a score and the index of the header: the row with the most wanted names, and among those the widest. The
    score is these two numbers. If no row has such a name, it is the row with the most text above the numbers."""
    keys = {key(name) for name in wanted}
    named = [_keys_in(row) for row in rows]
    scores = [(len(keys.intersection(names)), len(names)) for names in named]
    if max(scores)[0]:
        return max(scores), scores.index(max(scores))
    texts = []
    for names in named:
        texts.append(sum(not is_numeral(name) for name in names))
        if 2 * texts[-1] < len(names):
            break
    found = texts.index(max(texts))
    return scores[found], found


def _keys_in(row: Sequence[Any]) -> list[str]:
    """Returns the keys of a row's filled cells."""
    if _is_plain(row):
        return " ".join(row).lower().split()
    return [key(name) for name in names_in(row) if name]


def _is_plain(row: Sequence[Any]) -> bool:
    """Returns whether a row has only words and numbers that need no tidying, which is slow for a wide table."""
    return {*map(type, row)} == {str} and bool(re.fullmatch(r"[!#-~]*", "".join(row)))


def is_numeral(text: str) -> bool:
    return bool(re.fullmatch(r"[-+]?[.,]?\d[\d.,]*", text))


def names_in(row: Sequence[Any]) -> list[str]:
    if _is_plain(row):
        return list(row)
    return [f"{cell:.15g}" if isinstance(cell, float) else tidy(str(cell)) for cell in row]


def given_names(settings: TableSettings, width: int) -> list[str] | None:
    if settings.names and len(settings.names) != width:
        raise TableError("TableUnreadable", f"the table has {width} columns, but `names` has {len(settings.names)}")
    return names_in(settings.names) if settings.names else None


def positions(header: Sequence[str], wanted: Sequence[str]) -> dict[str, int]:
    """Returns the index of each wanted column; of all named columns if none is wanted."""
    if not wanted:
        first = {name: index for index, name in reversed([*enumerate(header)])}
        return {name: first[name] for name in header if name}
    keys = [name.lower() for name in header] if _is_plain(header) else [key(name) for name in header]
    absent = [name for name in wanted if key(name) not in keys]
    if absent:
        raise AbsentColumns(absent, _absent(absent, header, wanted))
    found = {}
    for name in wanted:
        exact = [index for index, title in enumerate(header) if title == name]
        places = exact or [index for index, title in enumerate(keys) if title == key(name)]
        if len(places) > 1:
            both = f"columns {places[0] + 1} and {places[1] + 1}"
            raise TableError("TableAmbiguous", f"{both} are both named {quoted(name)}; rename one of them")
        found[name] = places[0]
    return found


def _absent(absent: Sequence[str], header: Sequence[str], wanted: Sequence[str]) -> str:
    text = f"there is no column {', '.join(map(quoted, absent))}"
    by_key = {key(name): name for name in header if name}
    never = "If it was never recorded, list it in `notCollected`"
    # Names that differ in a number, like apgar1 and apgar5, are different variables. So are those already in use.
    unused = [name for name in by_key if name not in map(key, wanted)]
    alike = [name for name in unused if re.findall(r"\d+", name) == re.findall(r"\d+", absent[0])]
    close = difflib.get_close_matches(key(absent[0]), alike, 1, cutoff=0.75)
    if close:
        meant = by_key[close[0]]
        return f"{text}; if {quoted(meant)} is meant, set `localNames: {{{absent[0]}: {meant}}}`. {never}"
    if len(absent) == len(wanted):
        return f"{text}; set `names` if the file has no header, or `localNames` if it has other names"
    shown = ", ".join(map(quoted, list(by_key.values())[:30])) + (", …" if len(by_key) > 30 else "")
    return f"{text}; the table has {shown}; set `localNames` if it has another name there. {never}"
