"""Finds the decimal mark of each column from the file alone, so that all jobs read a cell alike.

A column's first number that only one mark explains, like `0,5`, decides. A column that has none, but has a number like
`1.500`, takes the mark of the other columns. Only such a number causes further passes over the file.

Codes like `250.01` and lists like `1,2` look like numbers too. So the columns that a job declares as numbers can
confirm or contradict the file's mark. They decide whether a cell is refused, but never what its value is.
"""

import contextlib
import functools
import re
from collections.abc import Callable, Collection, Iterable, Sequence

import pyarrow as pa

from umbel.tables.columns import tidy
from umbel.tables.errors import TableError, quoted
from umbel.tables.notation import Notation, readings, with_marks
from umbel.tables.source import Block, Cells, TableFile
from umbel.tables.text_file import TextFile
from umbel.tables.text_parts import TextParts

# Where commas separate the cells, only text like "0,5" in quotes, or 1.500.000, can speak against a decimal point.
AGAINST_POINTS = r'"[^",\n]*,\d[^",\n]*"|\.\d\d\d?\.\d{3}|' + "[\N{FULLWIDTH COMMA}\N{FULLWIDTH FULL STOP}]"
USUAL_MARKS: dict[str | None, str] = {",": ".", ";": ","}  # by delimiter
TWO_CHOICES = re.compile(r"(1?\d),(?!\1$)1?\d")  # a list of two different codes below 20, like 1,2


class DecimalMarks:
    """The decimal marks of a file's columns.

    Args:
        whole: Returns a reader for all columns, declared or not.
        numeric: The columns that the job reads as numbers.
    """

    def __init__(
        self, source: TableFile, whole: Callable[[], TableFile], setting: str | None, numeric: Sequence[str]
    ) -> None:
        self._source = source
        self._whole = whole
        self._numeric = dict.fromkeys(numeric)
        self._given = Notation(setting, "as `decimal` says") if setting else None
        self._found: dict[str, Notation] = {}

    def of(self, name: str, cells: Cells) -> Notation:
        """Returns the notation for the next cells of a column."""
        if self._given:
            return self._given
        if name not in self._found:
            texts = with_marks(cells)
            proven = _first_proof(name, texts)
            if proven:
                self._found[name] = proven
            elif _first_ambiguous(texts):
                self._found[name] = self._by_delimiter or self._own_proofs.get(name) or self._shared
        found = self._found.get(name, Notation(None))
        has_levels = self._numeric and name not in self._numeric
        if found.mark and has_levels and _first_ambiguous(with_marks(cells)) and self._declared.keys() - {found.mark}:
            return Notation(None, unconfirmed=found.mark)
        return found

    def check(self, sources: dict[str, str]) -> None:
        """After the last cells, refuses a number like `1.500` if the numeric columns disagree, as a typo makes them.

        ``sources`` has the job's name for each column.
        """
        proofs = {it.mark: it.proof for name, it in self._found.items() if it.mark and name in self._numeric}
        for block in self._source.blocks() if len(proofs) > 1 else ():
            for name in self._numeric:
                cell = _first_ambiguous(with_marks(block.cells[name]))
                if cell:
                    text = (
                        f"column {sources[name]}: {quoted(cell)} is ambiguous, since the file has decimal points, "
                        f"{proofs['.']}, and decimal commas, {proofs[',']}; use one number format throughout, and set "
                        "`decimal`"
                    )
                    raise TableError("TableAmbiguous", text, columns=[sources[name]])

    @property
    def facts(self) -> dict[str, str]:
        proofs = {it.mark: it.proof for it in [*reversed(self._found.values()), self._given] if it and it.mark}
        return {"decimal mark": "; ".join(f"{mark!r}, {proof}" for mark, proof in proofs.items())} if proofs else {}

    @functools.cached_property
    def _by_delimiter(self) -> Notation | None:
        source = self._source
        has_commas = source.delimiter == "," and len(source.header) > 1  # a lone column needs no quotes around 1,500
        if isinstance(source, TextFile | TextParts) and has_commas and not source.contains(AGAINST_POINTS):
            return Notation(".", "since commas separate the cells")
        return None

    @functools.cached_property
    def _own_proofs(self) -> dict[str, Notation | None]:
        found: dict[str, Notation | None] = {}
        for block in self._source.blocks():
            for name, cells in block.cells.items():
                found[name] = found.get(name) or _first_proof(name, with_marks(cells))
        return found

    @functools.cached_property
    def _declared(self) -> dict[str | None, Notation]:
        """The marks that the job's numeric columns prove."""
        return {it.mark: it for name in reversed(self._numeric) if (it := self._own_proofs.get(name))}

    @functools.cached_property
    def _shared(self) -> Notation:
        """The notation of the columns that prove none themselves."""
        usual = USUAL_MARKS.get(self._source.delimiter)
        seen, proofs = _evidence(self._whole().blocks())
        marks = {it.mark for it in proofs.values()} or seen
        mark = next(iter(marks)) if len(marks) == 1 else usual
        if self._declared.keys() == {mark}:
            return self._declared[mark]
        if usual == "." and "," not in seen:
            return Notation(None, points=True, unconfirmed=mark if seen else None)
        if usual == "," and "." not in seen and proofs:
            proven = _beyond_lists(self._whole().blocks(), proofs)
            if proven:
                return proven
        return Notation(None, unconfirmed=mark if seen else None)


def _first_ambiguous(texts: Iterable[str]) -> str | None:
    return next((text for text in texts if len({*readings(tidy(text)).values()}) == 2), None)


def _first_proof(name: str, texts: Iterable[str]) -> Notation | None:
    for text in texts:
        marks = readings(tidy(text))
        if len(marks) == 1:
            return Notation(next(iter(marks)), f"as in {text.strip()!r} in the column {name!r}")
    return None


def _beyond_lists(blocks: Iterable[Block], names: Collection[str]) -> Notation | None:
    """Returns the first proof in these columns that does not look like a list."""
    for block in blocks:
        for name in names:
            with contextlib.suppress(pa.ArrowInvalid):  # bytes that are no text
                texts = (text for text in with_marks(block.cells[name]) if not TWO_CHOICES.fullmatch(tidy(text)))
                proven = _first_proof(name, texts)
                if proven:
                    return proven
    return None


def _evidence(blocks: Iterable[Block]) -> tuple[set[str | None], dict[str, Notation]]:
    """Returns the marks that any cell needs, and the notation of each column that proves one.

    A column with both marks, or with codes or lists like `V45.1` or `1,2,3`, proves none.
    """
    proofs: dict[str, Notation] = {}
    seen: set[str | None] = set()
    coded = set()
    for block in blocks:
        for name, cells in block.cells.items():
            try:
                if name not in proofs:
                    first = _first_proof(name, with_marks(cells))
                    if first:
                        proofs[name] = first
                        seen.add(first.mark)
                mark = proofs[name].mark if name in proofs else None
                unexplained = with_marks(cells, unless=mark)
            except pa.ArrowInvalid:  # bytes that are no text
                continue
            for text in unexplained:
                marks = readings(tidy(text))
                if (len(marks) == 1 and mark not in marks) or (not marks and re.search(r"\d[.,]\d", text)):
                    coded.add(name)
                    seen.update(marks)
    return seen, {name: it for name, it in proofs.items() if name not in coded}
