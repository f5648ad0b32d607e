"""Finds the rows of a text file or a sheet that could be statistics of the rows above them.

The search runs during the reader's pass, and watches some columns whether or not the job declares them: one median says
little, but the medians of five columns in a row without an ID leave no doubt. Few rows are suspects, and
`summary_evidence` decides about each. They are the last rows, rows with a new label like `Median`, the first row that
breaks a column's pattern, and rows that equal a running sum, as a table's first subtotal does.
"""

import contextlib
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from numpy.typing import NDArray

from umbel.tables.body import FOOTER_ROWS
from umbel.tables.errors import TableError, not_a_record
from umbel.tables.source import Block, Cells
from umbel.tables.summary_evidence import LABELS, ColumnHistory, SuspectRow, statistic_in

WATCHED = 8  # of the first columns, and as many of the declared ones
RECENT_ROWS = 1 << 14  # are kept as they are, and older ones as their statistics
MOST_SUSPECTS = 20  # of one kind in one column, apart from the last rows
LABEL = rf"(?i)\b({'|'.join(LABELS.values())})(\b|$)"
NUMBER = r"^[-+]?(\d+\.?\d*|\.\d+)([eE][-+]?\d+)?$"
NUMBERED_ID = r"(?i)^p\d+$"  # among which P25 is no percentile
ABSENT = pa.array(["", "NA"])


class SummaryRowSearch:
    """The search for summary rows in one pass. The reader adds the columns ``places`` to its blocks."""

    def __init__(self, header: Sequence[str], declared: Mapping[str, int], *, enabled: bool) -> None:
        named = [place for place, name in enumerate(header) if name or not place]
        watched = sorted({*named[:WATCHED], *[*declared.values()][:WATCHED], named[-1]}) if enabled else []
        self.places = {f"\0{place}": place for place in watched}  # no column has such a name
        self._names = [header[place] or f"column {place + 1}" for place in watched]
        self._columns = [_WatchedColumn() for _ in watched]
        self._older = [ColumnHistory() for _ in watched]
        self._recent: NDArray[Any] = np.empty((len(watched), 0))
        self._last: list[SuspectRow] = []
        self._found: TableError | None = None

    def watching(self, blocks: Iterable[Block]) -> Iterator[Block]:
        """Yields the blocks without the added columns."""
        for block in blocks:
            yield Block(block.rows, {name: cells for name, cells in block.cells.items() if name not in self.places})
            if self.places and len(block.rows) and not self._found:
                with np.errstate(all="ignore"):
                    self._add(block)

    def end(self) -> None:
        """Finishes the search by judging the table's last rows.

        Raises:
            TableError: A row of the table is a summary.
        """
        for at, suspect in enumerate(self._last, self._recent.shape[1] - len(self._last)):
            suspect.is_near_end = True
            with np.errstate(all="ignore"):
                self._judge(suspect, at)
        if self._found:
            raise self._found

    def _add(self, block: Block) -> None:
        if self._recent.shape[1] > 2 * RECENT_ROWS:
            older, self._recent = np.hsplit(self._recent, [-RECENT_ROWS])
            self._older = [history.plus(numbers) for history, numbers in zip(self._older, older, strict=True)]
        start = self._recent.shape[1]
        suspects = _SuspectRows(block.rows)
        numbers = [it.read(block.cells[name], suspects) for name, it in zip(self.places, self._columns, strict=True)]
        self._recent = np.hstack([self._recent, numbers])
        for at in sorted(suspects):
            self._judge(suspects[at], start + at)
        self._last = [*self._last, *(suspects[at] for at in range(len(block.rows))[-FOOTER_ROWS:])][-FOOTER_ROWS:]

    def _judge(self, suspect: SuspectRow, at: int) -> None:
        if not self._found:
            found = statistic_in(suspect, self._recent[:, at], self._recent[:, :at], self._older)
            if found:
                names = ", ".join(self._names[column] for column in found[1][:5])
                self._found = not_a_record(suspect.number, f"has the {found[0]} of the rows above it in {names}")


class _SuspectRows(dict[int, SuspectRow]):
    """The suspects of one block, by their index in it. Looking a row up makes it one."""

    def __init__(self, rows: Sequence[int]) -> None:
        self._rows = rows

    def __missing__(self, at: int) -> SuspectRow:
        return self.setdefault(at, SuspectRow(self._rows[at]))


class _WatchedColumn:
    """One column of the search, which remembers what its cells have been like so far."""

    def __init__(self) -> None:
        self._labels: set[str] = set()
        self._latest: str | None = None
        self._unbroken = {"filled", "numeric"}
        self._total = 0.0
        self._sums = 0

    def read(self, cells: Cells, suspects: _SuspectRows) -> NDArray[Any]:
        """Returns the cells as numbers or NaN, and marks the rows that stand out in this column."""
        numbers, texts = _numbers_and_texts(cells)
        absent = np.isnan(numbers)
        empty = absent if texts is None else texts.is_null().to_numpy(zero_copy_only=False)
        for pattern, breaks in (("filled", empty), ("numeric", absent)):
            if pattern in self._unbroken and breaks.any():
                self._unbroken.remove(pattern)
                suspects[int(breaks.argmax())].breaks_pattern = True
        if texts is not None:
            self._mark_labels(texts, suspects)
        sums = self._total + np.cumsum(np.where(absent, 0, numbers))
        equal = np.flatnonzero(np.abs(sums - 2 * numbers) < 1e-3 * np.abs(numbers))[: MOST_SUSPECTS - self._sums]
        for at in equal.tolist():
            suspects.setdefault(at, suspects[at])
        self._total = sums[-1]
        self._sums = self._sums + len(equal)
        return numbers

    def _mark_labels(self, texts: pa.Array, suspects: _SuspectRows) -> None:
        start = 0 if len(self._labels) < MOST_SUSPECTS else max(0, len(texts) - FOOTER_ROWS)
        distinct = pc.unique(texts[start:])
        labels = distinct.filter(pc.match_substring_regex(distinct, LABEL))
        for label in {*labels[:MOST_SUSPECTS].to_pylist(), *labels[-FOOTER_ROWS:].to_pylist()} - self._labels:
            self._labels.add(label)
            at = pc.index(texts, label).as_py()
            if not _is_in_series(label, texts[at - 1].as_py() if at else self._latest) and not _is_group(texts, at):
                suspects[at].labels.append(label)
        self._latest = texts[-1].as_py()


def _is_group(texts: pa.Array, at: int) -> bool:
    """Returns whether a quartile's label names records, as the dose `50%` does: it goes on, or its like is common."""
    label = texts[at].as_py()
    pattern = f"(?i){LABELS['quartile']}"
    if not re.search(pattern, label):
        return False
    alike = pc.sum(pc.match_substring_regex(texts, NUMBERED_ID if re.match(NUMBERED_ID, label) else pattern))
    return texts[at + 1 : at + 2].to_pylist() == [label] or bool(alike.as_py() > max(3, pc.count(texts).as_py() / 4))


def _is_in_series(label: str, above: str | None) -> bool:
    """Returns whether a text differs from the one above only in its numbers, as quarters and IDs like `P25` do."""
    return re.sub(r"[\d.,]+", "0", label) == re.sub(r"[\d.,]+", "0", above or "")


def _numbers_and_texts(cells: Cells) -> tuple[NDArray[Any], pa.Array | None]:
    """Returns the cells as numbers, and as texts unless all are numbers or empty.

    These numbers serve only as evidence, so each column's decimal mark is simply the likelier one.
    """
    if isinstance(cells, list):
        with contextlib.suppress(ValueError, TypeError):
            return np.array([np.nan if cell == "" else cell for cell in cells], np.float64), None
        cells = pa.array([*map(str, cells)], pa.string())
    absent = pc.is_in(cells, ABSENT)
    if pc.any(absent).as_py():
        cells = pc.if_else(absent, pa.scalar(None, cells.type), cells)
    with contextlib.suppress(pa.ArrowInvalid):
        cells[:100].cast(pa.float64())  # a cast is slow for each cell at which it fails
        return cells.cast(pa.float64()).to_numpy(zero_copy_only=False), None
    encoded = cells.dictionary_encode()
    texts = pc.utf8_trim_whitespace(encoded.dictionary)
    if pc.any(pc.match_substring_regex(texts, r"^-?([\d.]*,(\d\d?|\d{4,})|0,\d+)$")).as_py():
        texts = pc.replace_substring(pc.replace_substring(texts, ".", ""), ",", ".")
    texts = pc.replace_substring(texts, ",", "")
    numbers = pc.if_else(pc.match_substring_regex(texts, NUMBER), texts, None).cast(pa.float64())
    return numbers.take(encoded.indices).to_numpy(zero_copy_only=False), cells
